//! Opens the chain's database.
//!
//! The SDK passes on only the text of its refusals, so they are told apart by that.

use std::{fs, io, path::Path, sync::Arc};

use sc_service::{Configuration, error::Error as ServiceError};

use super::{Backend, disk, partial::data_dir};

/// The refusal of a database whose creation was interrupted. The SDK stores the mode as its last step.
const NO_PRUNING_MODE: &str = "does not have PRUNING_MODE";

/// The refusal of a database that was created with another `--state-pruning`.
const OTHER_PRUNING_MODE: &str = "Incompatible pruning modes";

/// Opens the database, or creates it. It also creates one again that an interrupted first start has left
/// unfinished, since the SDK would refuse that for ever.
pub(super) fn open(config: &Configuration) -> Result<Arc<Backend>, ServiceError> {
    disk::check(&data_dir(config))?;

    let opened = open_backend(config);
    let lacks_mode =
        opened.as_ref().is_err_and(|error| error.to_string().contains(NO_PRUNING_MODE));

    match config.database.path() {
        Some(folder) if lacks_mode && !has_blocks(folder)? => {
            tracing::info!(target: "nsn::services", "the first start was interrupted: creating the database again");
            fs::remove_dir_all(folder)?;
            open_backend(config)
        }
        _ => opened,
    }
}

fn open_backend(config: &Configuration) -> Result<Arc<Backend>, ServiceError> {
    let mut settings = config.db_config();
    // `--blocks-pruning` must keep the justifications of which warp proofs consist.
    settings.pruning_filters.push(Arc::new(sc_consensus_grandpa::GrandpaPruningFilter));
    sc_service::new_db_backend(settings).map_err(|error| explain(error.into()))
}

/// Whether a ParityDB has values outside column 0, in which the SDK keeps only metadata. It must have been
/// opened before, which moves the values of its log into its tables.
fn has_blocks(folder: &Path) -> io::Result<bool> {
    for entry in fs::read_dir(folder)? {
        let name = entry?.file_name();
        let name = name.to_string_lossy();
        if name.starts_with("table_") && !name.starts_with("table_00_") {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Says what to do about another `--state-pruning`.
fn explain(error: ServiceError) -> ServiceError {
    if !error.to_string().contains(OTHER_PRUNING_MODE) {
        return error;
    }
    io::Error::other(
        "the database was created with another --state-pruning: start without this option, or delete the database by `nsn-node purge-chain`, which keeps the keys, and sync again",
    )
    .into()
}
