//! The records of the worker under changes of their invitation.

use std::collections::HashSet;

use nsn_relay::BlobId;
use proptest::prelude::*;

use super::*;
use crate::{Invitation, Record, invitation::MAX_CHANGES};

fn id(number: u64) -> ContentId {
    ContentId(BlobId::of(&number.to_le_bytes()))
}

/// An invitation with one link, whose changes are saved as `Uploads` does it.
#[derive(Default)]
struct Model(Invitation);

impl Model {
    fn change(&mut self, change: impl FnOnce(&mut Invitation)) {
        let before = self.0.clone();
        change(&mut self.0);
        self.0.record_retirements(&before);
        self.0.count_changes(&before);
    }

    fn upload(&mut self, original: u64, now_ms: u64) {
        let record = Record { account: Some("worker".into()), ..Record::default() };
        self.change(|it| it.set_version(Link::of_upload(&record, id(original)), false, now_ms));
    }

    /// Returns whether the report was accepted.
    fn report(&mut self, revision: u64, report: Report) -> bool {
        let link = self.0.links.first().and_then(|link| report.apply(link.clone(), revision, 0));
        link.map(|link| self.change(|it| it.set_link(link))).is_some()
    }

    fn finish(&mut self, revision: u64, content_id: ContentId) -> bool {
        self.report(revision, Report::Done { content_id, copies: 3, message: String::new() })
    }

    fn expire(&mut self, now_ms: u64) {
        self.change(|it| it.publications_mut().for_each(|it| it.drop_expired_films(now_ms)));
    }

    fn publication(&self) -> &Publication {
        self.0.links[0].publication.as_ref().unwrap()
    }

    fn retired(&self) -> Vec<ContentId> {
        self.0.retirements.iter().map(|it| it.content_id).collect()
    }
}

#[test]
fn result_for_an_earlier_version_is_refused() {
    let mut model = Model::default();
    model.upload(1, 10);
    model.upload(2, 20);

    assert!(!model.finish(10, id(101)));
    assert_eq!(model.0.links[0].played_id(), id(2));
    assert!(model.finish(20, id(102)));
    assert_eq!(model.0.links[0].played_id(), id(102));
}

#[test]
fn replaced_film_is_retired_after_its_viewers_have_finished() {
    let mut model = Model::default();
    model.upload(1, 10);
    model.finish(10, id(101));
    model.upload(2, 20);
    model.expire(u64::MAX);
    assert_eq!(model.retired(), [], "the link on the chain still leads there");

    model.finish(20, id(102));
    model.expire(REPLACED_LIFETIME_MS - 1);
    assert_eq!(model.retired(), []);
    model.expire(REPLACED_LIFETIME_MS);
    assert_eq!(model.retired(), [id(101)]);
}

#[test]
fn same_bytes_are_a_revision_only_after_the_rent_has_ended() {
    let mut model = Model::default();
    model.upload(1, 10);
    model.finish(10, id(101));
    model.upload(1, 20);
    assert_eq!(
        (model.publication().revision, model.publication().state),
        (10, PublicationState::Done)
    );

    model.change(|it| it.set_version(it.links[0].clone(), true, 30));
    assert_eq!(
        (model.publication().revision, model.publication().state),
        (30, PublicationState::Waiting)
    );
}

proptest! {
    #[test]
    fn replacing_and_removing_films_has_a_limited_cost(removals in prop::collection::vec(any::<bool>(), 60)) {
        let mut model = Model::default();
        let mut paid = 0;

        for (number, is_removed) in (1..).zip(removals) {
            model.upload(number, number);
            if model.publication().state == PublicationState::Waiting {
                paid += usize::from(model.finish(number, id(1000 + number)));
            }
            if is_removed {
                model.change(|it| it.remove_film(id(number)));
            }
        }
        prop_assert!((MAX_CHANGES..=MAX_CHANGES + 2).contains(&paid), "{paid}");
    }

    #[test]
    fn each_paid_film_is_either_kept_or_retired(steps in prop::collection::vec((0..6, 0..3_u64), 0..60)) {
        let mut model = Model::default();
        let mut paid = HashSet::new();
        let mut revision = 0;

        for (now_ms, (step, original)) in (100..).zip(steps) {
            let content_id = id(now_ms);
            match step {
                0 => {
                    model.upload(original, now_ms);
                    revision = model.publication().revision;
                }
                1 => model.change(|it| it.remove_film(id(original))),
                2 => model.expire(u64::MAX),
                3 => paid.extend(model.finish(revision, content_id).then_some(content_id)),
                _ => paid.extend(model.report(revision, Report::Registering { content_id }).then_some(content_id)),
            }

            let kept: Vec<_> = model.0.links.iter().flat_map(Link::finished_ids).collect();
            let retired = model.retired();
            prop_assert!(kept.len() <= MAX_FILMS);
            prop_assert!(paid.iter().all(|id| kept.contains(id) != retired.contains(id)));
            prop_assert!(model.0.links.iter().all(|link| !retired.contains(&link.played_id())));
        }
    }
}
