//! The executor of the wasm runtime, with a disk cache for the compiled code. Without the cache,
//! each start of the node would compile the runtime for several seconds.
//!
//! wasmtime limits the cache to 512 MiB and evicts the least recently used files. It runs cached
//! machine code unchecked, so no other user may write to the folder: see [`is_trusted_dir`].

use std::{
    env, fs,
    os::unix::fs::{DirBuilderExt, MetadataExt},
    path::{Path, PathBuf},
};

use rustix::process::geteuid;
use sc_executor::{DEFAULT_HEAP_ALLOC_STRATEGY, HeapAllocStrategy, WasmExecutor};
use sc_service::config::ExecutorConfiguration;

use crate::executor::Executor;

/// Creates an executor as `sc_service::new_wasm_executor` does, but with a disk cache. `base_path`
/// is the node's base path.
pub(super) fn executor(config: &ExecutorConfiguration, base_path: &Path) -> Executor {
    let strategy = config.default_heap_pages.map_or(DEFAULT_HEAP_ALLOC_STRATEGY, |pages| {
        HeapAllocStrategy::Static { extra_pages: u32::try_from(pages).unwrap_or(u32::MAX) }
    });
    let builder = WasmExecutor::builder()
        .with_execution_method(config.wasm_method)
        .with_onchain_heap_alloc_strategy(strategy)
        .with_offchain_heap_alloc_strategy(strategy)
        .with_max_runtime_instances(config.max_runtime_instances)
        .with_runtime_cache_size(config.runtime_cache_size);
    Executor(match folder_from_env(Some(base_path)) {
        Some(folder) => builder.with_cache_path(folder).build(),
        None => builder.build(),
    })
}

/// An executor for building a genesis state, which shares the user's cache with its nodes.
pub(crate) fn cached_executor() -> WasmExecutor {
    let builder = WasmExecutor::builder().with_allow_missing_host_functions(true);
    folder_from_env(None).into_iter().fold(builder, |it, folder| it.with_cache_path(folder)).build()
}

/// Like [`cached_executor`], but it refuses a runtime that needs a missing host function, as a node does.
pub(crate) fn strict_executor() -> WasmExecutor {
    let builder = WasmExecutor::builder();
    folder_from_env(None).into_iter().fold(builder, |it, folder| it.with_cache_path(folder)).build()
}

fn folder_from_env(base_path: Option<&Path>) -> Option<PathBuf> {
    let path = |name: &str| env::var_os(name).map(PathBuf::from);
    folder(path("XDG_CACHE_HOME"), path("HOME"), base_path)
}

/// The folder for compiled code: in the user's cache folder, which all nodes of a user share, or
/// else in `base_path`. `None` if neither can be used.
fn folder(
    cache: Option<PathBuf>,
    home: Option<PathBuf>,
    base_path: Option<&Path>,
) -> Option<PathBuf> {
    let base_path = base_path.and_then(|path| std::path::absolute(path).ok());
    let base_path = base_path.filter(|path| fs::create_dir_all(path).is_ok());
    let cache = cache.filter(|path| path.is_absolute());
    let home = home.filter(|path| path.is_absolute()).map(|home| home.join(".cache"));
    let user_folder = cache.or(home).map(|cache| cache.join("nsn-node"));
    let folders = user_folder.into_iter().chain(base_path);
    folders.map(|folder| folder.join("wasm")).find(|folder| {
        let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(folder);
        created.is_ok() && is_trusted_dir(folder)
    })
}

/// Whether only the user of this process can write to `folder`.
fn is_trusted_dir(folder: &Path) -> bool {
    fs::metadata(folder).is_ok_and(|it| it.uid() == geteuid().as_raw() && it.mode() & 0o022 == 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use sc_executor::RuntimeVersionOf;
    use sp_core::traits::{RuntimeCode, WrappedRuntimeCode};
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn cache_folder_is_writable_by_its_owner_only() {
        let temp = tempfile::tempdir().unwrap();
        let at = |name: &str| temp.path().join(name);
        let base = at("base");
        let folder_for = |cache: Option<PathBuf>, home| folder(cache, home, Some(&base)).unwrap();
        assert_eq!(folder_for(Some(at("cache")), Some(at("home"))), at("cache/nsn-node/wasm"));
        assert_eq!(folder_for(None, Some(at("home"))), at("home/.cache/nsn-node/wasm"));
        assert_eq!(folder_for(Some("relative".into()), None), at("base/wasm"));

        fs::write(at("file"), "").unwrap();
        assert_eq!(folder_for(Some(at("file")), None), at("base/wasm"));
        let open = fs::Permissions::from_mode(0o777);
        fs::set_permissions(at("cache/nsn-node/wasm"), open).unwrap();
        assert_eq!(folder_for(Some(at("cache")), None), at("base/wasm"));
    }

    #[test]
    fn compiled_runtime_is_cached() {
        let temp = tempfile::tempdir().unwrap();
        let wasm = nsn_runtime::WASM_BINARY.unwrap();
        let executor: WasmExecutor<sp_io::SubstrateHostFunctions> =
            WasmExecutor::builder().with_cache_path(temp.path()).build();
        let code = WrappedRuntimeCode(wasm.into());
        let code = RuntimeCode { code_fetcher: &code, heap_pages: None, hash: vec![1] };
        let mut state = sp_io::TestExternalities::new_empty();
        let version = executor.runtime_version(&mut state.ext(), &code).unwrap();
        assert_eq!(version.spec_name, nsn_runtime::VERSION.spec_name);
        let cached = size(temp.path());
        assert!(cached > 1 << 20, "{cached} bytes are cached");
    }

    /// Total length of all files below `folder`, in bytes.
    fn size(folder: &Path) -> u64 {
        let entries = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
        entries
            .map(|path| if path.is_dir() { size(&path) } else { path.metadata().unwrap().len() })
            .sum()
    }
}
