//! The runtime's interface, from its metadata.

use std::collections::BTreeSet;

use codec::Decode as _;
use frame_metadata::{RuntimeMetadata, RuntimeMetadataPrefixed, v15::StorageEntryType};
use scale_info::{Field, PortableRegistry, TypeDef, Variant, form::PortableForm};

use super::Lines;
use crate::harness::Node;

/// Adds the calls, events, errors, storage, constants, transaction extensions and APIs of the
/// runtime.
pub(super) async fn collect(node: &Node, lines: &mut Lines) {
    let metadata: Option<Vec<u8>> = node.call_runtime("Metadata_metadata_at_version", 15_u32).await;
    let metadata = metadata.unwrap();
    let metadata = RuntimeMetadataPrefixed::decode(&mut &metadata[..]).unwrap().1;
    let RuntimeMetadata::V15(metadata) = metadata else { panic!("not version 15") };
    let mut types = Types { registry: &metadata.types, enums: BTreeSet::new(), lines };
    for pallet in &metadata.pallets {
        let name = &pallet.name;
        let numbered = format!("{name}({})", pallet.index);
        types.lines.insert(format!("pallet {numbered}"));
        let calls = pallet.calls.as_ref().map(|calls| ("call", calls.ty.id));
        let events = pallet.event.as_ref().map(|event| ("event", event.ty.id));
        let errors = pallet.error.as_ref().map(|error| ("error", error.ty.id));
        for (section, id) in [calls, events, errors].into_iter().flatten() {
            types.variants(&format!("{section} {numbered}"), id);
        }
        for entry in pallet.storage.iter().flat_map(|storage| &storage.entries) {
            let ty = match &entry.ty {
                StorageEntryType::Plain(value) => types.encoding(value.id),
                StorageEntryType::Map { hashers, key, value } => {
                    let (key, value) = (types.encoding(key.id), types.encoding(value.id));
                    format!("{hashers:?} {key} -> {value}")
                }
            };
            types.lines.insert(format!("storage {name}.{} {ty}", entry.name));
        }
        for constant in &pallet.constants {
            let ty = types.encoding(constant.ty.id);
            types.lines.insert(format!("constant {name}.{} {ty}", constant.name));
        }
    }
    let extrinsic = &metadata.extrinsic;
    // A signed transaction has the data of all extensions in this order. Those without are free.
    let (mut explicit, mut implicit) = (Vec::new(), Vec::new());
    for extension in &extrinsic.signed_extensions {
        types.lines.insert(format!("extension {}", extension.identifier));
        explicit.push(types.encoding(extension.ty.id));
        implicit.push(types.encoding(extension.additional_signed.id));
    }
    explicit.retain(|ty| ty != "{}");
    implicit.retain(|ty| ty != "()");
    let address = types.encoding(extrinsic.address_ty.id);
    let signature = types.encoding(extrinsic.signature_ty.id);
    types.lines.extend([
        format!("transaction version {}", extrinsic.version),
        format!("transaction address {address}"),
        format!("transaction signature {signature}"),
        format!("transaction explicit {}", explicit.join(", ")),
        format!("transaction implicit {}", implicit.join(", ")),
    ]);
    for api in &metadata.apis {
        for method in &api.methods {
            let inputs = method.inputs.iter().map(|input| input.ty.id);
            let inputs = types.list(inputs);
            let output = types.encoding(method.output.id);
            types.lines.insert(format!("api {}_{}({inputs}) -> {output}", api.name, method.name));
        }
    }
}

/// Enums that the lines name without their variants: those of the runtime differ with the pallets,
/// and `Era` has 256.
const PLAIN_ENUMS: [&str; 5] =
    ["Era", "OriginCaller", "RuntimeCall", "RuntimeError", "RuntimeEvent"];

/// Describes types by their encoding, since names of structures do not matter to programs.
struct Types<'a> {
    registry: &'a PortableRegistry,
    /// Enums that have their lines.
    enums: BTreeSet<u32>,
    lines: &'a mut Lines,
}

impl Types<'_> {
    fn encoding(&mut self, id: u32) -> String {
        let registry = self.registry;
        let ty = registry.resolve(id).unwrap();
        match &ty.type_def {
            TypeDef::Primitive(kind) => format!("{kind:?}").to_lowercase(),
            TypeDef::Compact(of) => format!("compact {}", self.encoding(of.type_param.id)),
            TypeDef::Sequence(of) => format!("[{}]", self.encoding(of.type_param.id)),
            TypeDef::Array(of) => format!("[{}; {}]", self.encoding(of.type_param.id), of.len),
            TypeDef::Tuple(of) => format!("({})", self.list(of.fields.iter().map(|ty| ty.id))),
            TypeDef::BitSequence(_) => "bits".to_owned(),
            TypeDef::Composite(of) => self.fields(&of.fields),
            TypeDef::Variant(_) => {
                let name = ty.path.segments.last().unwrap().as_str();
                if ["Option", "Result"].contains(&name) {
                    let of = ty.type_params.iter().filter_map(|param| Some(param.ty.as_ref()?.id));
                    return format!("{name}<{}>", self.list(of));
                }
                if !PLAIN_ENUMS.contains(&name) && self.enums.insert(id) {
                    self.variants(&format!("type {name}"), id);
                }
                name.to_owned()
            }
        }
    }

    fn list(&mut self, types: impl Iterator<Item = u32>) -> String {
        let types: Vec<String> = types.map(|id| self.encoding(id)).collect();
        types.join(", ")
    }

    fn fields(&mut self, fields: &[Field<PortableForm>]) -> String {
        let types = fields.iter().map(|field| field.ty.id);
        match fields {
            [Field { name: None, ty, .. }] => self.encoding(ty.id),
            [Field { name: None, .. }, ..] => format!("({})", self.list(types)),
            _ => {
                let named = fields.iter().map(|field| {
                    let name = field.name.as_deref().unwrap();
                    format!("{name}: {}", self.encoding(field.ty.id))
                });
                format!("{{{}}}", named.collect::<Vec<_>>().join(", "))
            }
        }
    }

    /// Adds a line for each variant of an enum: name, index and fields.
    fn variants(&mut self, start: &str, id: u32) {
        let registry = self.registry;
        let TypeDef::Variant(of) = &registry.resolve(id).unwrap().type_def else { return };
        for Variant { name, index, fields, .. } in &of.variants {
            let fields = if fields.is_empty() { String::new() } else { self.fields(fields) };
            let line = format!("{start}.{name}({index}) {fields}");
            self.lines.insert(line.trim_end().to_owned());
        }
    }
}
