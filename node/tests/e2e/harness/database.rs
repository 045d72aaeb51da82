//! Opens the database of a node that is not running.

use std::{ffi::OsStr, time::Duration};

use clap::Parser as _;
use nsn_node::{cli::Cli, service};
use sc_cli::SubstrateCli as _;

use super::Setup;

/// Calls `work` with the parts of the node of `setup`, and closes the database again.
pub(crate) fn with_database<T>(setup: &Setup, work: impl AsyncFnOnce(&service::Partial) -> T) -> T {
    let command = setup.command();
    let cli = Cli::parse_from([OsStr::new("nsn-node")].into_iter().chain(command.get_args()));

    tokio::task::block_in_place(|| {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let config = cli.create_configuration(&cli.run, runtime.handle().clone()).unwrap();
        let result = runtime.block_on(async { work(&service::partial(&config).unwrap()).await });

        // Ends the tasks that keep the database open.
        runtime.shutdown_timeout(Duration::from_secs(10));
        result
    })
}
