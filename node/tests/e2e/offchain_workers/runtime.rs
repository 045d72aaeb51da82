//! Today's runtime with an off-chain worker, which a test directs through the off-chain storage.
//!
//! The worker replaces FRAME's entry point in the finished wasm, since building a second runtime from
//! source takes minutes.

use nsn_runtime::WASM_BINARY;
use parity_wasm::elements::{
    BlockType, External, FuncBody, FunctionType, ImportCountType, ImportEntry,
    Instruction::{self, *},
    Instructions, Internal, Local, Module, Type,
    ValueType::{self, I32, I64},
};

/// Key that the worker sets whenever it runs.
pub(super) const HAS_RUN: &str = "r";
/// Key of a transaction that the worker submits.
pub(super) const TRANSACTION: &str = "t";
/// Key of a URL that the worker requests.
pub(super) const URL: &str = "u";
/// Key whose presence makes the worker compute for ever.
pub(super) const SPIN: &str = "s";

/// Minimum length of a stored value. From there on, `Some(value)` has [`PREFIX_LEN`] in SCALE.
pub(super) const MIN_VALUE_LEN: usize = 64;
const PREFIX_LEN: i64 = 3;

/// All texts of the worker, which it writes over the first eight bytes of its input.
const TEXTS: &str = "GETrtus\0";
/// `None` in SCALE.
const NONE: &str = "\0";
/// The length 1 of a list in SCALE.
const ONE_ITEM: i32 = 1 << 2;
/// `StorageKind::PERSISTENT`.
const PERSISTENT: i32 = sp_core::offchain::StorageKind::PERSISTENT as i32;

/// Local variable with the address of the input.
const INPUT: u32 = 0;
/// Local variable with a slice: its length in the upper half, and its address in the lower.
const SLICE: u32 = 2;

/// The code of the runtime.
pub(super) fn with_worker() -> Vec<u8> {
    let mut module: Module = parity_wasm::deserialize_buffer(WASM_BINARY.unwrap()).unwrap();
    module.clear_custom_section("name");
    let body = worker(&mut module);

    let exports = module.export_section().unwrap().entries();
    let entry = exports.iter().find(|it| it.field() == "OffchainWorkerApi_offchain_worker");
    let Internal::Function(index) = *entry.unwrap().internal() else { panic!("no function") };
    let position = index as usize - module.import_count(ImportCountType::Function);

    module.code_section_mut().unwrap().bodies_mut()[position] =
        FuncBody::new(vec![Local::new(1, I64)], Instructions::new(body));
    module.into_bytes().unwrap()
}

fn worker(module: &mut Module) -> Vec<Instruction> {
    let set = import(module, "local_storage_set", &[I32, I64, I64], &[]);
    let get = import(module, "local_storage_get", &[I32, I64], &[I64]);
    let submit = import(module, "submit_transaction", &[I64], &[I64]);
    let request = import(module, "http_request_start", &[I64, I64, I64], &[I64]);
    let wait = import(module, "http_response_wait", &[I64, I64], &[I64]);

    let if_stored = |key: &str, then: &[Vec<Instruction>]| {
        let read = [vec![I32Const(PERSISTENT)], text(key), vec![Call(get), TeeLocal(SLICE)]];
        let is_some = vec![I32WrapI64, I32Load8U(0, 0), If(BlockType::NoResult)];
        [read.concat(), is_some, then.concat(), vec![End]].concat()
    };
    let value = || vec![GetLocal(SLICE), I64Const(PREFIX_LEN - (PREFIX_LEN << 32)), I64Add];
    let texts = i64::from_le_bytes(TEXTS.as_bytes().try_into().unwrap());

    let mark = [vec![I32Const(PERSISTENT)], text(HAS_RUN), text(HAS_RUN), vec![Call(set)]];
    let fetch = [
        text("GET"),
        value(),
        text(""),
        vec![Call(request), TeeLocal(SLICE)],
        // Turns `Ok(id)` into a list of that id.
        vec![I32WrapI64, I32Const(ONE_ITEM), I32Store8(0, 0), GetLocal(SLICE)],
        text(NONE),
        vec![Call(wait), Drop],
    ];
    let steps = [
        vec![GetLocal(INPUT), I64Const(texts), I64Store(0, 0)],
        mark.concat(),
        if_stored(SPIN, &[vec![Loop(BlockType::NoResult), Br(0), End]]),
        if_stored(TRANSACTION, &[value(), vec![Call(submit), Drop]]),
        if_stored(URL, &fetch),
        text(""),
        vec![End],
    ];
    steps.concat()
}

/// Instructions that put the slice of a part of [`TEXTS`] on the stack.
fn text(text: &str) -> Vec<Instruction> {
    let relative = (text.len() << 32) + TEXTS.find(text).unwrap();
    vec![GetLocal(INPUT), I64ExtendUI32, I64Const(relative.try_into().unwrap()), I64Add]
}

/// Imports a function of `sp_io::offchain` unless the module has it, and returns its index.
fn import(module: &mut Module, name: &str, params: &[ValueType], results: &[ValueType]) -> u32 {
    let field = format!("ext_offchain_{name}_version_1");
    let imports = module.import_section().unwrap().entries().iter();
    let mut functions = imports.filter(|it| matches!(it.external(), External::Function(_)));
    if let Some(index) = functions.position(|it| it.field() == field) {
        return index.try_into().unwrap();
    }

    let types = module.type_section_mut().unwrap().types_mut();
    let signature = External::Function(types.len().try_into().unwrap());
    types.push(Type::Function(FunctionType::new(params.into(), results.into())));

    let index = module.import_count(ImportCountType::Function).try_into().unwrap();
    let entry = ImportEntry::new("env".into(), field, signature);
    module.import_section_mut().unwrap().entries_mut().push(entry);
    shift_functions(module, index);
    index
}

/// Adds 1 to each function index from `first` on: a module numbers its functions after the imports.
fn shift_functions(module: &mut Module, first: u32) {
    let shift = |index: &mut u32| *index += u32::from(*index >= first);

    for body in module.code_section_mut().unwrap().bodies_mut() {
        for instruction in body.code_mut().elements_mut() {
            if let Call(index) = instruction {
                shift(index);
            }
        }
    }
    for export in module.export_section_mut().unwrap().entries_mut() {
        if let Internal::Function(index) = export.internal_mut() {
            shift(index);
        }
    }
    for segment in module.elements_section_mut().unwrap().entries_mut() {
        segment.members_mut().iter_mut().for_each(shift);
    }
}
