//! The executor of the runtime, which keeps the calls of clients out of the log.
//!
//! A runtime panics on input that it cannot decode, and logs that as an error. Any client can send such input,
//! as the arguments of a call or as a transaction, and gets the failure in its response. Blocks and off-chain
//! workers are always logged, and with `--log runtime=debug` everything is.

use std::{sync::LazyLock, thread};

use sc_executor::{RuntimeVersion, RuntimeVersionOf, WasmExecutor, error::Error};
use sp_core::traits::{CallContext, CodeExecutor, Externalities, ReadRuntimeVersion, RuntimeCode};
use tracing::{Dispatch, Level, dispatcher, level_filters::LevelFilter};
use tracing_subscriber::{Registry, layer::SubscriberExt as _};

/// Names of the threads of the JSON-RPC server, and of the services with the HTTP front. The SDK tells an
/// executor nothing else about the caller, and a client may name any function.
const CLIENT_THREADS: [&str; 2] = ["rpc", "nsn-services"];

/// The function that checks the transactions of clients and peers, on the threads of the pool.
const VALIDATION: &str = "TaggedTransactionQueue_validate_transaction";

/// A subscriber that takes nothing. With `Dispatch::none`, tracing would disable a line for all threads if
/// it first occurs in a muted call.
static MUTE: LazyLock<Dispatch> =
    LazyLock::new(|| Dispatch::new(Registry::default().with(LevelFilter::OFF)));

/// The SDK's executor, which logs nothing while it runs the input of a client.
#[derive(Clone)]
pub struct Executor(pub(crate) WasmExecutor);

impl CodeExecutor for Executor {
    type Error = Error;

    fn call(
        &self,
        ext: &mut dyn Externalities,
        code: &RuntimeCode<'_>,
        method: &str,
        data: &[u8],
        context: CallContext,
    ) -> (Result<Vec<u8>, Error>, bool) {
        let _muted = is_muted(method).then(|| dispatcher::set_default(&MUTE));
        self.0.call(ext, code, method, data, context)
    }
}

impl ReadRuntimeVersion for Executor {
    fn read_runtime_version(
        &self,
        code: &[u8],
        ext: &mut dyn Externalities,
    ) -> Result<Vec<u8>, String> {
        self.0.read_runtime_version(code, ext)
    }
}

impl RuntimeVersionOf for Executor {
    fn runtime_version(
        &self,
        ext: &mut dyn Externalities,
        code: &RuntimeCode<'_>,
    ) -> Result<RuntimeVersion, Error> {
        self.0.runtime_version(ext, code)
    }
}

/// Whether a call of `method` on this thread is kept out of the log.
fn is_muted(method: &str) -> bool {
    let is_from_client = method == VALIDATION
        || thread::current().name().is_some_and(|name| CLIENT_THREADS.contains(&name));
    // `state_traceBlock` replaces the log by a subscriber that collects its response.
    let goes_to_log = || dispatcher::get_default(Dispatch::is::<Registry>);

    is_from_client && goes_to_log() && !tracing::enabled!(target: "runtime", Level::DEBUG)
}

#[cfg(test)]
mod tests {
    use super::*;
    use sp_core::traits::WrappedRuntimeCode;

    /// Whether the panic of a call without arguments is logged.
    fn logs_panic(executor: &Executor, thread_name: &str, method: &str, level: Level) -> bool {
        let log = tempfile::NamedTempFile::new().unwrap();
        let subscriber =
            tracing_subscriber::fmt().with_max_level(level).with_writer(log.reopen().unwrap());
        let call = || {
            let _logging = tracing::subscriber::set_default(subscriber.finish());
            let code = WrappedRuntimeCode(nsn_runtime::WASM_BINARY.unwrap().into());
            let code = RuntimeCode { code_fetcher: &code, heap_pages: None, hash: vec![1] };
            let mut state = sp_io::TestExternalities::new_empty();
            let (result, _) =
                executor.call(&mut state.ext(), &code, method, &[], CallContext::Offchain);
            assert!(result.is_err());
        };

        thread::scope(|scope| {
            thread::Builder::new().name(thread_name.into()).spawn_scoped(scope, call).unwrap();
        });
        std::fs::read_to_string(log.path()).unwrap().contains("panicked at")
    }

    #[test]
    fn panics_are_logged_unless_a_client_causes_them() {
        // Another test of this process may have connected `log` to tracing.
        let _ = tracing_log::LogTracer::init();
        let executor = Executor(crate::service::wasm::cached_executor());

        for (thread, method, is_logged) in [
            ("rpc", "Core_execute_block", false),
            ("tokio-runtime-worker", VALIDATION, false),
            ("tokio-runtime-worker", "Core_execute_block", true),
            ("tokio-runtime-worker", "BlockBuilder_check_inherents", true),
            ("offchain-worker", "OffchainWorkerApi_offchain_worker", true),
        ] {
            assert_eq!(
                logs_panic(&executor, thread, method, Level::INFO),
                is_logged,
                "{thread} {method}"
            );
        }
        assert!(logs_panic(&executor, "rpc", "Core_execute_block", Level::DEBUG));
    }
}
