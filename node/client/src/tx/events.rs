//! The events of a block, also if a newer runtime has some that this program does not know.

use codec::{Compact, Decode as _, DecodeAll as _, Error};
use frame_metadata::{RuntimeMetadata, RuntimeMetadataPrefixed, v14::StorageEntryType};
use frame_system::EventRecord;
use nsn_runtime::{Hash, RuntimeEvent};
use scale_info::{PortableRegistry, TypeDef, TypeDefPrimitive as Primitive};
use sp_io::hashing::twox_128;

/// Maximum nesting of an event's values.
const MAX_DEPTH: u32 = 64;

/// An event with its place in the block.
pub(super) type Record = EventRecord<RuntimeEvent, Hash>;

/// Storage key of a block's events.
pub(super) fn key() -> Vec<u8> {
    [twox_128(b"System"), twox_128(b"Events")].concat()
}

/// Decodes the events of a block; fails if this program does not know one of them.
pub(super) fn all(mut events: &[u8]) -> Result<Vec<Record>, Error> {
    Vec::decode_all(&mut events)
}

/// Decodes the events that this program knows. The runtime's `metadata` gives the length of each.
pub(super) fn known(mut events: &[u8], mut metadata: &[u8]) -> Result<Vec<Record>, Error> {
    let RuntimeMetadata::V14(metadata) = RuntimeMetadataPrefixed::decode(&mut metadata)?.1 else {
        return Err("unknown version of the metadata".into());
    };
    let system = metadata.pallets.iter().filter(|pallet| pallet.name == "System");
    let mut entries = system.flat_map(|pallet| &pallet.storage).flat_map(|it| &it.entries);
    let list = entries.find_map(|entry| match entry.ty {
        StorageEntryType::Plain(list) if entry.name == "Events" => metadata.types.resolve(list.id),
        _ => None,
    });
    let Some(TypeDef::Sequence(list)) = list.map(|list| &list.type_def) else {
        return Err("the metadata has no events".into());
    };
    let mut known = Vec::new();
    for _ in 0..length(&mut events)? {
        let mut record = events;
        skip(&metadata.types, list.type_param.id, &mut events, MAX_DEPTH)?;
        record = record.split_at(record.len() - events.len()).0;
        known.extend(Record::decode_all(&mut record));
    }
    Ok(known)
}

/// Reads the number of items of a sequence, each of which has at least a byte.
fn length(input: &mut &[u8]) -> Result<u32, Error> {
    let Compact(length) = Compact::<u32>::decode(input)?;
    if length as usize <= input.len() { Ok(length) } else { Err("a sequence is too long".into()) }
}

/// Moves `input` past a value of the type `id`.
fn skip(types: &PortableRegistry, id: u32, input: &mut &[u8], depth: u32) -> Result<(), Error> {
    let depth = depth.checked_sub(1).ok_or("values are nested too deeply")?;
    let skip = |id, input: &mut &[u8]| skip(types, id, input, depth);
    match &types.resolve(id).ok_or("unknown type")?.type_def {
        TypeDef::Composite(of) => of.fields.iter().try_for_each(|field| skip(field.ty.id, input)),
        TypeDef::Tuple(of) => of.fields.iter().try_for_each(|field| skip(field.id, input)),
        TypeDef::Variant(of) => {
            let index = u8::decode(input)?;
            let variant =
                of.variants.iter().find(|it| it.index == index).ok_or("unknown variant")?;
            variant.fields.iter().try_for_each(|field| skip(field.ty.id, input))
        }
        TypeDef::Sequence(of) => {
            (0..length(input)?).try_for_each(|_| skip(of.type_param.id, input))
        }
        TypeDef::Array(of) => (0..of.len).try_for_each(|_| skip(of.type_param.id, input)),
        TypeDef::Compact(_) => Compact::<u128>::skip(input),
        TypeDef::Primitive(Primitive::Str) => String::skip(input),
        TypeDef::Primitive(Primitive::Bool | Primitive::U8 | Primitive::I8) => u8::skip(input),
        TypeDef::Primitive(Primitive::U16 | Primitive::I16) => u16::skip(input),
        TypeDef::Primitive(Primitive::Char | Primitive::U32 | Primitive::I32) => u32::skip(input),
        TypeDef::Primitive(Primitive::U64 | Primitive::I64) => u64::skip(input),
        TypeDef::Primitive(Primitive::U128 | Primitive::I128) => u128::skip(input),
        TypeDef::Primitive(Primitive::U256 | Primitive::I256) => Hash::skip(input),
        TypeDef::BitSequence(_) => Err("bit sequences are not supported".into()),
    }
}

#[cfg(test)]
mod tests {
    use codec::Encode as _;
    use frame_system::Phase;
    use nsn_runtime::Runtime;

    use super::*;

    #[test]
    fn events_of_a_newer_runtime_are_skipped() {
        let record = |event| Record { phase: Phase::ApplyExtrinsic(1), event, topics: Vec::new() };
        let published =
            record(RuntimeEvent::Catalogue(pallet_catalogue::Event::ContentPublished {
                number: 1,
                id: [2; 32],
                publisher: [3; 32].into(),
                bytes: 4,
                copies: 5,
                ends: 6,
                rent: 7,
                media_type: b"a/b".into(),
                title: b"c".into(),
            }));
        let dispatch_info = Default::default();
        let success =
            record(RuntimeEvent::System(frame_system::Event::ExtrinsicSuccess { dispatch_info }));
        // The newer runtime has the catalogue's events under a second index too.
        let mut metadata = sp_io::TestExternalities::default().execute_with(Runtime::metadata);
        let RuntimeMetadata::V14(newer) = &mut metadata.1 else { panic!("another version") };
        for ty in &mut newer.types.types {
            if let TypeDef::Variant(of) = &mut ty.ty.type_def
                && let Some(catalogue) = of.variants.iter().find(|it| it.name == "Catalogue")
            {
                of.variants.push(scale_info::Variant { index: 250, ..catalogue.clone() });
            }
        }
        let mut events =
            [published.clone(), published.clone(), success.clone()].as_slice().encode();
        assert_eq!(all(&events).unwrap().len(), 3);
        // After the length and the phase.
        events[6] = 250;
        all(&events).unwrap_err();
        let metadata = metadata.encode();
        assert_eq!(known(&events, &metadata).unwrap(), [published, success]);
        known(&events[..events.len() - 1], &metadata).unwrap_err();
    }
}
