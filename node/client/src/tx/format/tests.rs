//! Transactions by the metadata of the real runtime, and of changed ones.

use frame_metadata::{RuntimeMetadata, v14::RuntimeMetadataV14};
use nsn_runtime::{Runtime, TxExtension, UncheckedExtrinsic};
use scale_info::TypeDef;
use sp_keyring::Sr25519Keyring::{self, Alice, Bob};
use sp_runtime::{
    generic::{Preamble, SignedPayload},
    traits::Verify as _,
};

use super::*;

/// What [`move_pallets`] adds to each index.
pub(crate) const SHIFT: u8 = 40;

/// The format of the NSN runtime after a `change` of its metadata.
pub(crate) fn changed(change: impl FnOnce(&mut RuntimeMetadataV14)) -> Format {
    let mut metadata = sp_io::TestExternalities::default().execute_with(Runtime::metadata);
    let RuntimeMetadata::V14(inner) = &mut metadata.1 else { panic!("another version") };
    change(inner);
    Format { metadata: Metadata::decode(&metadata.encode()).unwrap(), is_trusted: true }
}

pub(crate) fn own() -> Format {
    Format { is_trusted: false, ..changed(|_| ()) }
}

pub(crate) fn move_pallets(metadata: &mut RuntimeMetadataV14) {
    for pallet in &mut metadata.pallets {
        pallet.index += SHIFT;
    }
    for ty in metadata.types.types.iter_mut().map(|it| &mut it.ty) {
        if let TypeDef::Variant(all) = &mut ty.type_def
            && ty.path.ident().as_deref() == Some("RuntimeCall")
        {
            all.variants.iter_mut().for_each(|variant| variant.index += SHIFT);
        }
    }
}

/// A remark that was signed at block 100.
pub(crate) fn signed(
    format: &Format,
    account: Sr25519Keyring,
    remark: &str,
    nonce: Nonce,
) -> Result<Transaction, CallError> {
    let call = format.call(&frame_system::Call::remark { remark: remark.into() }.into())?;
    format.sign(&Signer::new(account.pair()), &call, &terms(nonce))
}

fn terms(nonce: Nonce) -> Terms {
    Terms {
        genesis: Hash::repeat_byte(1),
        spec_version: 3,
        transaction_version: 4,
        nonce,
        era: Era::mortal(crate::tx::LIFETIME.into(), (100 - crate::tx::CHECKPOINT_DEPTH).into()),
        era_block: Hash::repeat_byte(2),
    }
}

#[test]
fn signature_is_verified_only_for_its_account_nonce_and_chain() {
    let alice = Alice.to_account_id();
    for (format, remark) in [(own(), "long".repeat(100)), (changed(move_pallets), "short".into())] {
        let transaction = signed(&format, Alice, &remark, 7).unwrap();
        assert!(format.verify(&transaction, &alice, &terms(7)).is_some());

        let other_chain = Terms { genesis: Hash::zero(), ..terms(7) };
        let draft = format.draft(&alice, &transaction.call, &terms(7)).unwrap();
        assert!(format.verify(&transaction, &alice, &terms(8)).is_none());
        assert!(format.verify(&transaction, &alice, &other_chain).is_none());
        assert!(format.verify(&transaction, &Bob.to_account_id(), &terms(7)).is_none());
        assert!(format.verify(&draft, &alice, &terms(7)).is_none());
    }
}

#[test]
fn signed_bytes_give_a_nonce_only_at_the_true_end_of_the_call() {
    let format = own();
    // The last byte of this call and the first of the era form an era too.
    let call = signed(&format, Alice, "\x08", 7).unwrap().call;
    let bytes = [call, format.explicit(&terms(7)).unwrap()].concat();

    let nonces =
        (0..bytes.len()).filter_map(|end| nonce_without_metadata(&bytes[..end], &bytes[end..]));
    assert_eq!(Vec::from_iter(nonces), [7]);
}

#[test]
fn runtime_accepts_short_and_long_signed_calls() {
    for remark in ["short".to_owned(), "long".repeat(100)] {
        let transaction = signed(&own(), Alice, &remark, 300).unwrap();
        let decoded = UncheckedExtrinsic::decode(&mut transaction.bytes.as_slice()).unwrap();
        let Preamble::Signed(_, signature, extension) = decoded.preamble else { panic!() };
        assert_eq!((extension.5.0, extension.6.0), (transaction.era, 300));

        let [genesis, era_block] = [1, 2].map(Hash::repeat_byte);
        let implicit = ((), (), 3, 4, genesis, era_block, (), (), (), None, ());
        let payload =
            SignedPayload::<_, TxExtension>::from_raw(decoded.function, extension, implicit);
        assert!(payload.using_encoded(|bytes| signature.verify(bytes, &Alice.to_account_id())));
    }
}

#[test]
fn nested_calls_get_the_chains_indices() {
    let retire = RuntimeCall::from(pallet_catalogue::Call::retire { number: 9 });
    let batch = pallet_utility::Call::batch_all { calls: vec![retire] };
    let call = RuntimeCall::from(pallet_sudo::Call::sudo { call: Box::new(batch.into()) });
    let mut expected = call.encode();
    assert_eq!(own().call(&call).unwrap(), expected);

    for pallet_at in [0, 2, 5] {
        expected[pallet_at] += SHIFT;
    }
    assert_eq!(changed(move_pallets).call(&call).unwrap(), expected);
}

#[test]
fn untrusted_metadata_cannot_change_what_is_signed() {
    for format in [changed(move_pallets), changed(|it| it.extrinsic.signed_extensions.reverse())] {
        let transaction = signed(&format, Alice, "", 7).unwrap();
        assert_eq!(transaction.sender.unwrap().nonce, 7);

        let untrusted = Format { is_trusted: false, ..format };
        assert!(matches!(signed(&untrusted, Alice, "", 7), Err(CallError::Untrusted)));
    }
}

#[test]
fn unknown_extension_passes_only_without_values() {
    let sign_without = |name: &str| {
        let format = changed(|metadata| {
            let mut all = metadata.extrinsic.signed_extensions.iter_mut();
            all.find(|it| it.identifier == name).unwrap().identifier = "CheckOther".into();
        });
        signed(&format, Alice, "", 0)
    };

    sign_without("CheckWeight").unwrap();
    assert!(sign_without("CheckGenesis").unwrap_err().to_string().contains("CheckOther"));
}

#[test]
fn missing_and_changed_calls_are_named() {
    let metadata = own().metadata;
    let error =
        |pallet, call, len| metadata.call(pallet, call, &vec![0; len]).unwrap_err().to_string();

    assert!(error("Staking", "bond", 0).contains("no pallet Staking"));
    assert!(error("Catalogue", "burn", 0).contains("no call Catalogue.burn"));
    for len in [0, 5] {
        assert!(error("Catalogue", "retire", len).contains("other arguments"));
    }
}

#[test]
fn renamed_pallet_is_noticed() {
    assert_eq!(own().metadata.renamed_pallets().count(), 0);

    let format = changed(|it| it.pallets.last_mut().unwrap().name = "Films".into());
    assert_eq!(Vec::from_iter(format.metadata.renamed_pallets()), ["Catalogue"]);
}
