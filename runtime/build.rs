//! Compiles the runtime to wasm, in addition to the native build.

use std::error::Error;

fn main() -> Result<(), Box<dyn Error>> {
    #[cfg(feature = "std")]
    wasm::build()?;
    Ok(())
}

#[cfg(feature = "std")]
mod wasm {
    use std::{env, error::Error, ffi::OsStr, fs, os::unix::fs::symlink, path::PathBuf};

    /// File with the hash of the runtime's metadata. The test `metadata_hash_is_current` checks it.
    const METADATA_HASH: &str = "metadata-hash";

    pub(super) fn build() -> Result<(), Box<dyn Error>> {
        let package = PathBuf::from(env::var("CARGO_MANIFEST_DIR")?);

        println!("cargo::rerun-if-changed={METADATA_HASH}");
        let hash = fs::read_to_string(package.join(METADATA_HASH))
            .map_err(|error| format!("cannot read runtime/{METADATA_HASH}: {error}"))?;
        let hash = hash.trim();
        set_env("RUNTIME_METADATA_HASH", hash);
        // Cargo compiles a dependency again when the compiler's flags change, but not when a variable
        // that it reads does. Without this flag, the wasm would keep the hash of its first build.
        const FLAGS: &str = "WASM_BUILD_RUSTFLAGS";
        let flags = env::var(FLAGS).unwrap_or_default();
        set_env(FLAGS, format!("{flags} --cfg=metadata_hash_{hash}"));

        // Makes the wasm build use the workspace's `Cargo.lock`. `.cargo/config.toml` does the same,
        // but `cargo install --git` does not read it, and would compile the latest versions.
        const HINT: &str = "WASM_BUILD_WORKSPACE_HINT";
        if env::var_os(HINT).is_none() {
            set_env(HINT, package.join(".."));
        }

        // The builder gives the wasm the time of this file, which Cargo has moved. With a later time, the next
        // build would compile the runtime and the node again. The link exists from the second run on.
        let out = PathBuf::from(env::var("OUT_DIR")?);
        let _ = symlink("run/invoked.timestamp", out.with_file_name("invoked.timestamp"));

        substrate_wasm_builder::WasmBuilder::build_using_defaults();
        Ok(())
    }

    /// Sets a variable for the build of the wasm, which is a child process.
    #[allow(unsafe_code)]
    fn set_env(name: &str, value: impl AsRef<OsStr>) {
        // SAFETY: the build script has no other thread yet.
        unsafe { env::set_var(name, value) };
    }
}
