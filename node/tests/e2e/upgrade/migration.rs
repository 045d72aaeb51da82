//! What `chain upgrade` finds out before root signs.

use std::fs;

use nsn_runtime::{Runtime, VERSION, WASM_BINARY};
use parity_wasm::elements::{
    BlockType, External, ImportCountType, Instruction::*, Internal, Local, Module, ValueType,
};
use sp_keyring::Sr25519Keyring::Alice;

use crate::{
    harness::{Node, Setup, VALIDATOR, key_file, outcome, run},
    released::{VERSIONS, unpack},
};

/// Number of parameters of a runtime's exported functions.
const PARAMETERS: u32 = 2;

fn runtime() -> Module {
    parity_wasm::deserialize_buffer(WASM_BINARY.unwrap()).unwrap()
}

/// Today's runtime with a higher version in its custom section, but not in its code.
fn mislabelled_runtime() -> Module {
    let mut module = runtime();
    let section = module.clear_custom_section("runtime_version").unwrap();
    let mut version = section.payload().to_vec();
    // Two names with their lengths, and the authoring version, come before it.
    let offset = VERSION.spec_name.len() + VERSION.impl_name.len() + 2 + 4;
    version[offset..offset + 4].copy_from_slice(&(VERSION.spec_version + 1).to_le_bytes());
    module.set_custom_section("runtime_version", version);
    module
}

/// Today's runtime, in which a function traps if the state has a root.
fn trapping_on_real_state(function: &str) -> Module {
    let mut module = runtime();
    let import = |name: &str| {
        let imports = module.import_section().unwrap().entries().iter();
        let mut functions = imports.filter(|it| matches!(it.external(), External::Function(_)));
        u32::try_from(functions.position(|it| it.field() == name).unwrap()).unwrap()
    };
    let malloc = import("ext_allocator_malloc_version_1");
    let exists = import("ext_storage_exists_version_1");
    let exports = module.export_section().unwrap().entries();
    let entry = exports.iter().find(|it| it.field() == function);
    let Internal::Function(index) = *entry.unwrap().internal() else { panic!("no function") };
    let position = index as usize - module.import_count(ImportCountType::Function);

    let body = &mut module.code_section_mut().unwrap().bodies_mut()[position];
    let address = PARAMETERS + body.locals().iter().map(Local::count).sum::<u32>();
    body.locals_mut().push(Local::new(1, ValueType::I32));

    let key = pallet_sudo::Key::<Runtime>::hashed_key();
    let mut check = vec![I32Const(32), Call(malloc), SetLocal(address)];
    for (offset, word) in (0..).step_by(8).zip(key.as_chunks::<8>().0) {
        check.extend([GetLocal(address), I64Const(i64::from_le_bytes(*word)), I64Store(0, offset)]);
    }
    // A slice has its length in the upper half, and its address in the lower.
    check.extend([GetLocal(address), I64ExtendUI32, I64Const(32 << 32), I64Or, Call(exists)]);
    check.extend([If(BlockType::NoResult), Unreachable, End]);
    body.code_mut().elements_mut().splice(..0, check);
    module
}

#[tokio::test(flavor = "multi_thread")]
async fn runtime_that_traps_only_on_real_state_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    // The last release with an older runtime.
    unpack(VERSIONS[4], dir.path());
    let setup = Setup::of_chain("dev", &dir.path().join("v"), &VALIDATOR).with(&["--super-node"]);
    let node = Node::start(&setup.with_settings("http.json_rpc = true"));
    let key = key_file(dir.path(), Alice);
    let key = ["--key-file", key.to_str().unwrap()];
    let write = |name: &str, module: Module| {
        let file = dir.path().join(name);
        fs::write(&file, module.into_bytes().unwrap()).unwrap();
        file.to_str().unwrap().to_owned()
    };
    let good = write("good.wasm", runtime());
    // Migrations run in this function.
    let bad = write("bad.wasm", trapping_on_real_state("Core_initialize_block"));
    let validation = "TaggedTransactionQueue_validate_transaction";
    let deaf = write("deaf.wasm", trapping_on_real_state(validation));
    let mislabelled = write("mislabelled.wasm", mislabelled_runtime());
    let upgrade = async |file: &str, url: &str, options: &[&str]| {
        outcome(run(&[&["chain", "upgrade", file, "--json", "--rpc", url], options].concat()).await)
    };
    let assert_refused = async |file: &str, url: &str, options: &[&str], texts: &[&str]| {
        let error = upgrade(file, url, options).await.unwrap_err();
        assert!(texts.iter().all(|text| error.contains(text)), "{error}");
        let shown = outcome(node.run(&["root", "show", "--json"]).await).unwrap();
        assert!(shown["authorized_runtime"].is_null(), "{shown}");
    };

    let no_node = "http://127.0.0.1:1";
    upgrade(&bad, no_node, &["--print-call"]).await.unwrap();
    assert_refused(&bad, &node.rpc_url, &key, &["Core_initialize_block", "nothing was signed"])
        .await;
    assert_refused(&deaf, &node.rpc_url, &key, &[validation]).await;
    assert_refused(&mislabelled, &node.rpc_url, &key, &["no signature would be valid"]).await;
    assert_refused(&good, &node.rpc_url, &[], &["that block works", "not authorised"]).await;
    let front = node.url("").await;
    assert_refused(&good, &front, &key, &["migrations are untried", "takes no call of"]).await;

    let installed = upgrade(&good, &node.rpc_url, &key).await.unwrap();
    assert_eq!(installed["spec_version"], VERSION.spec_version);
}
