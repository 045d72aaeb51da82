//! Audits in blocks: duties from the runtime API, reports in the transaction pool and in blocks,
//! and their effect on scores.

use std::panic::{AssertUnwindSafe, catch_unwind};

use frame_support::assert_ok;
use pallet_audits::{Error, Reporters, reporter::sr25519::AuthoritySignature};
use pallet_audits_runtime_api::{
    Counts, Duty, Entry, Report, report_payload, runtime_decl_for_audits_api::AuditsApiV1 as _,
};
use pallet_reputation_runtime_api::runtime_decl_for_reputation_api::ReputationApiV2 as _;
use sp_api::runtime_decl_for_core::CoreV5 as _;
use sp_genesis_builder::LOCAL_TESTNET_RUNTIME_PRESET;
use sp_keyring::Sr25519Keyring::{self, Alice, Bob, Charlie, Dave};
use sp_runtime::{
    DispatchError,
    generic::Preamble,
    transaction_validity::{InvalidTransaction, TransactionSource, TransactionValidityError},
};

use super::{
    account,
    chain::{Chain, KEY, genesis_with_key},
    check_state,
};
use crate::{Audits, Balances, Runtime, System, UncheckedExtrinsic, authorized_extension};

/// The account of the audited key.
const OWNER: Sr25519Keyring = Charlie;

/// The local preset with one bound key, at block 1. Alice and Bob are the reporters.
fn chain() -> Chain {
    let mut chain = Chain::new(&genesis_with_key(LOCAL_TESTNET_RUNTIME_PRESET, OWNER));
    chain.block();
    chain
}

fn duty(chain: &mut Chain, who: Sr25519Keyring) -> Option<Duty> {
    chain.run(|| Runtime::duty(who.public().into()))
}

/// Builds blocks until the next one accepts reports.
fn blocks_to_reports(chain: &mut Chain) -> Duty {
    loop {
        let duty = duty(chain, Alice).unwrap();
        if chain.number() + 1 == duty.reports_from {
            return duty;
        }
        chain.block();
    }
}

/// The extrinsic in which `auditor` reports that all its subjects have failed, signed by `signer`.
pub(super) fn report_by(
    chain: &mut Chain,
    auditor: Sr25519Keyring,
    signer: Sr25519Keyring,
) -> UncheckedExtrinsic {
    let counts = Counts::new(0, 3).unwrap();
    let Duty { session, window, reporter, subjects, .. } = duty(chain, auditor).unwrap();
    let entries: Vec<_> =
        subjects.iter().map(|subject| Entry { binding: subject.binding, counts }).collect();
    chain.run(|| {
        let genesis = System::block_hash(0);
        let payload = report_payload(genesis.as_fixed_bytes(), session, window, &entries);
        let signature: AuthoritySignature = signer.sign(&payload).into();
        Runtime::report_extrinsic(Report { session, window, reporter, entries }, signature)
    })
}

fn invalid(error: Error<Runtime>) -> TransactionValidityError {
    InvalidTransaction::Custom(error.code()).into()
}

fn seeder(chain: &mut Chain) -> u16 {
    chain.run(|| Runtime::account_scores(account(OWNER)).unwrap_or_default().seeder)
}

#[test]
fn reports_lower_a_score_without_fees() {
    let mut chain = chain();
    let issuance = chain.run(Balances::total_issuance);
    let duty = blocks_to_reports(&mut chain);
    assert_eq!(duty.subjects.iter().map(|subject| subject.key).collect::<Vec<_>>(), [KEY]);
    assert_eq!((duty.begins, duty.reports_from, duty.ends), (1, 6, 10));

    for who in [Alice, Bob] {
        let report = report_by(&mut chain, who, who);
        let valid = chain.validate(TransactionSource::External, report.clone()).unwrap();
        assert!(valid.propagate);
        assert_eq!(valid.longevity, u64::from(duty.ends - chain.number()));
        assert_ok!(chain.block_with(vec![report]).remove(0).unwrap());
    }
    assert!(self::duty(&mut chain, Bob).unwrap().reported);
    assert_eq!(seeder(&mut chain), 500);

    while chain.number() <= duty.ends {
        chain.block();
    }
    assert_eq!(seeder(&mut chain), 450);
    let revision = chain.run(Runtime::revision);
    assert_eq!(revision, 1, "the change is logged");
    assert_eq!(chain.run(Balances::total_issuance), issuance, "no fee was burnt");
    chain.run(check_state);
}

#[test]
fn signed_report_is_refused_and_pays_a_fee() {
    let mut chain = chain();
    let balance = |chain: &mut Chain| chain.run(|| Balances::free_balance(account(Dave)));
    let before = balance(&mut chain);
    let report = Report { session: 0, window: 0, reporter: 0, entries: Vec::new() };
    let signature: AuthoritySignature = Dave.sign(b"").into();
    let call = pallet_audits::Call::report { report, signature };
    assert_eq!(chain.submit(Dave, call), Err(DispatchError::BadOrigin));
    assert!(balance(&mut chain) < before, "otherwise blocks could be filled without a fee");
}

/// A report as the runtime emits it, and as a general transaction.
fn both_forms(bare: UncheckedExtrinsic) -> [UncheckedExtrinsic; 2] {
    assert!(matches!(bare.preamble, Preamble::Bare(4)));
    let general =
        UncheckedExtrinsic::new_transaction(bare.function.clone(), authorized_extension());
    [bare, general]
}

fn chain_at_reports() -> Chain {
    let mut chain = chain();
    blocks_to_reports(&mut chain);
    chain
}

#[test]
fn both_forms_have_the_same_validity_events_and_weight() {
    let [bare, general] =
        both_forms(report_by(&mut chain_at_reports(), Alice, Alice)).map(|report| {
            let mut chain = chain_at_reports();
            let validity = chain.validate(TransactionSource::External, report.clone()).unwrap();
            let (block, results) = chain.full_block_with(vec![report]);
            assert_eq!(results, [Ok(Ok(()))]);
            chain_at_reports().run(|| Runtime::execute_block(block.into()));

            // The proof size includes the length of the extrinsic.
            chain.run(|| (validity, System::events(), System::block_weight().total().ref_time()))
        });
    assert_eq!(bare, general);
}

#[test]
fn imported_block_with_a_forged_or_repeated_report_is_refused() {
    let mut author = chain_at_reports();
    let good = report_by(&mut author, Alice, Alice);
    let forged = report_by(&mut author, Bob, Alice);
    let (valid, _) = author.full_block_with(vec![good.clone()]);

    for report in [good, forged].into_iter().flat_map(both_forms) {
        let mut block = valid.clone();
        block.extrinsics.push(report);
        let import =
            AssertUnwindSafe(|| chain_at_reports().run(|| Runtime::execute_block(block.into())));
        let panic = catch_unwind(import).unwrap_err();
        let text = panic.downcast_ref::<String>().unwrap();
        assert!(text.to_lowercase().contains("custom"), "{text}");
    }
}

#[test]
fn pool_and_block_refuse_invalid_reports() {
    let mut chain = chain();
    let refused = |chain: &mut Chain, report: UncheckedExtrinsic, error: Error<Runtime>| {
        let error = invalid(error);
        let forms = both_forms(report);
        for source in [TransactionSource::Local, TransactionSource::External] {
            for report in &forms {
                assert_eq!(chain.validate(source, report.clone()), Err(error));
            }
        }
        // An author that includes it anyway produces an invalid block.
        assert_eq!(chain.block_with(forms.into()), [Err(error); 2]);
    };

    let early = report_by(&mut chain, Alice, Alice);
    refused(&mut chain, early, Error::NotReporting);
    let duty = blocks_to_reports(&mut chain);
    let forged = report_by(&mut chain, Alice, Bob);
    refused(&mut chain, forged, Error::BadSignature);
    let good = report_by(&mut chain, Alice, Alice);
    assert_ok!(chain.block_with(vec![good.clone()]).remove(0).unwrap());
    refused(&mut chain, good.clone(), Error::AlreadyReported);
    let both = report_by(&mut chain, Bob, Bob);
    assert_eq!(
        chain.block_with(both_forms(both).into()),
        [Ok(Ok(())), Err(invalid(Error::AlreadyReported))],
        "twice in one block"
    );
    while chain.number() <= duty.ends {
        chain.block();
    }
    assert_eq!(self::duty(&mut chain, Alice), None, "no window in the rest of the session");
    refused(&mut chain, good, Error::NoWindow);
}

#[test]
fn other_accounts_have_no_duty() {
    let mut chain = chain();
    assert_eq!(duty(&mut chain, Dave), None);
    assert_eq!(chain.run(|| Reporters::<Runtime>::get().len()), 2);
}

#[test]
fn test_chain_sessions_have_two_windows() {
    let mut chain = chain();
    let mut windows = Vec::new();
    while chain.number() < 60 {
        if let Some(duty) = duty(&mut chain, Alice) {
            windows.push((duty.session, duty.window, duty.begins, duty.ends));
        }
        chain.run(|| {
            assert_ok!(Audits::check_state());
        });
        chain.block();
    }
    windows.dedup();
    assert_eq!(
        windows,
        [(0, 0, 1, 10), (1, 0, 20, 29), (1, 1, 30, 39), (2, 0, 40, 49), (2, 1, 50, 59)]
    );
}
