//! Builds the genesis state of a chain specification. polkadot-sdk would compile the runtime for that
//! each time, which takes seconds.

use std::collections::BTreeMap;

use codec::{Decode, Encode};
use nsn_runtime::RuntimeGenesisConfig;
use sc_chain_spec::{GetExtension, json_merge};
use sc_network::config::MultiaddrWithPeerId;
use sc_service::{ChainType, Properties};
use sc_telemetry::TelemetryEndpoints;
use serde_json::Value;
use sp_core::{
    storage::{Storage, well_known_keys},
    traits::{CallContext, CodeExecutor, RuntimeCode, WrappedRuntimeCode},
};
use sp_runtime::BuildStorage;
use sp_state_machine::BasicExternalities;

use super::ChainSpec;
use crate::service::wasm::cached_executor;

/// A [`ChainSpec`] with the same JSON and the same genesis state, which it builds faster.
#[derive(Clone)]
pub struct Specification {
    pub(crate) spec: ChainSpec,
    pub(crate) genesis: Genesis,
}

/// The source of a genesis state.
#[derive(Clone)]
pub(crate) enum Genesis {
    /// The native runtime, with what differs from its default genesis, and its wasm. It panics at an
    /// invalid patch, so it is for built-in chains only.
    Native(Value, &'static [u8]),
    /// The wasm runtime of the specification.
    Wasm,
    /// The specification itself.
    Raw,
}

impl BuildStorage for Specification {
    fn assimilate_storage(&self, storage: &mut Storage) -> Result<(), String> {
        let built = match &self.genesis {
            Genesis::Native(patch, code) => build_natively(patch, code).map(Some),
            Genesis::Wasm => build_in_wasm(&self.spec),
            Genesis::Raw => Ok(None),
        };
        match built.map_err(|error| error.to_string())? {
            Some(state) => state.assimilate_storage(storage),
            None => self.spec.assimilate_storage(storage),
        }
    }
}

type Error = Box<dyn std::error::Error>;

fn build_natively(patch: &Value, code: &[u8]) -> Result<Storage, Error> {
    let mut config = serde_json::to_value(RuntimeGenesisConfig::default())?;
    json_merge(&mut config, patch.clone());
    let mut state = serde_json::from_value::<RuntimeGenesisConfig>(config)?.build_storage()?;
    state.top.insert(well_known_keys::CODE.to_vec(), code.to_vec());
    Ok(state)
}

/// Applies a patch with the cache of compiled runtimes. `None` if the specification has no patch.
fn build_in_wasm(spec: &ChainSpec) -> Result<Option<Storage>, Error> {
    let json: Value = serde_json::from_str(&spec.as_json(false)?)?;
    let field = |name| json.pointer("/genesis/runtimeGenesis")?.get(name);
    let Some((patch, Value::String(code))) = field("patch").zip(field("code")) else {
        return Ok(None);
    };
    let code = sp_core::bytes::from_hex(code)?;
    let executor = cached_executor();
    let code_fetcher = &WrappedRuntimeCode((&code).into());
    let runtime = RuntimeCode { code_fetcher, heap_pages: None, hash: Vec::new() };
    let mut state = BasicExternalities::new_empty();
    let mut call = |method, input: Vec<u8>| {
        executor.call(&mut state, &runtime, method, &input, CallContext::Offchain).0
    };
    let default = call("GenesisBuilder_get_preset", None::<String>.encode())?;
    let default = Option::<Vec<u8>>::decode(&mut &*default)?.unwrap_or_default();
    let mut config = serde_json::from_slice(&default)?;
    json_merge(&mut config, patch.clone());
    let built = call("GenesisBuilder_build_state", config.to_string().encode())?;
    sp_genesis_builder::Result::decode(&mut &*built)??;
    let mut state = state.into_storages();
    state.top.insert(well_known_keys::CODE.to_vec(), code);
    Ok(Some(state))
}

impl sc_service::ChainSpec for Specification {
    fn name(&self) -> &str {
        self.spec.name()
    }

    fn id(&self) -> &str {
        self.spec.id()
    }

    fn chain_type(&self) -> ChainType {
        sc_service::ChainSpec::chain_type(&self.spec)
    }

    fn boot_nodes(&self) -> &[MultiaddrWithPeerId] {
        self.spec.boot_nodes()
    }

    fn telemetry_endpoints(&self) -> &Option<TelemetryEndpoints> {
        sc_service::ChainSpec::telemetry_endpoints(&self.spec)
    }

    fn protocol_id(&self) -> Option<&str> {
        self.spec.protocol_id()
    }

    fn fork_id(&self) -> Option<&str> {
        self.spec.fork_id()
    }

    fn properties(&self) -> Properties {
        self.spec.properties()
    }

    fn extensions(&self) -> &dyn GetExtension {
        sc_service::ChainSpec::extensions(&self.spec)
    }

    fn extensions_mut(&mut self) -> &mut dyn GetExtension {
        sc_service::ChainSpec::extensions_mut(&mut self.spec)
    }

    fn add_boot_node(&mut self, addr: MultiaddrWithPeerId) {
        self.spec.add_boot_node(addr);
    }

    fn as_json(&self, raw: bool) -> Result<String, String> {
        let mut spec = self.spec.clone();
        if raw && !matches!(self.genesis, Genesis::Raw) {
            spec.set_storage(self.build_storage()?);
        }
        spec.as_json(raw)
    }

    fn as_storage_builder(&self) -> &dyn BuildStorage {
        self
    }

    fn cloned_box(&self) -> Box<dyn sc_service::ChainSpec> {
        Box::new(self.clone())
    }

    fn set_storage(&mut self, storage: Storage) {
        self.spec.set_storage(storage);
        self.genesis = Genesis::Raw;
    }

    fn code_substitutes(&self) -> BTreeMap<String, Vec<u8>> {
        sc_service::ChainSpec::code_substitutes(&self.spec)
    }
}
