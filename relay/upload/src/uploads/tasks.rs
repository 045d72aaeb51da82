//! The node's side of the upload worker: the tasks that it gets, and the reports that it makes.

use std::collections::BTreeSet;

use nsn_base::clock::unix_ms;
use nsn_relay::ContentId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{State, Uploads};
use crate::{
    Error, Invitation, Link, NewUpload, Publication, PublicationState, Report, Retirement,
    publication::ADOPTED,
    worker::{Activity, SavedWorker, Worker, WorkerStatus},
};

/// Maximum number of tasks of each kind in an answer.
const MAX_TASKS: usize = 100;

/// Interval at which the time of its last request is saved.
const SAVE_INTERVAL_MS: u64 = 3_600_000;

/// What a worker has to do: at most 100 tasks of each kind.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "UploadTasks")]
pub struct Tasks {
    /// The links that wait for a finished film, in the order of work.
    pub films: Vec<Link>,
    /// The links whose title or description may differ from that on the chain.
    pub descriptions: Vec<Link>,
    /// The films to retire.
    pub retirements: Vec<Retirement>,
    /// Addresses of the other accounts that have links here. Only their own workers can change those.
    pub other_accounts: BTreeSet<String>,
}

/// The place of a waiting film in the order of work. The lowest comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// A film that may be paid for must stay among the tasks, or the worker would delete its file.
    is_new: bool,
    /// A person waits for a new upload, but not for an adopted one.
    is_adopted: bool,
    /// When its invitation last got a film, so that invitations take turns.
    served_ms: Option<u64>,
    revision: u64,
}

impl State {
    pub(super) fn worker_status(&self, now_ms: u64) -> Option<WorkerStatus> {
        self.worker.as_ref()?.status(now_ms)
    }

    /// Whether the worker converts the films of this account.
    pub(super) fn converts_for(&self, account: Option<&str>, now_ms: u64) -> bool {
        self.worker_status(now_ms)
            .is_some_and(|it| it.converts && Some(it.account.as_str()) == account)
    }

    /// The account with which the worker will register an upload.
    pub(super) fn registering_account(
        &self,
        invitation: &Invitation,
        new: &NewUpload,
        now_ms: u64,
    ) -> Option<String> {
        if let Ok(Link { publication: Some(known), .. }) = invitation.link(&new.link) {
            return Some(known.account.clone());
        }

        let status = self.worker_status(now_ms)?;
        let takes_all = status.is_running && self.worker.as_ref()?.worker.takes_all;
        (new.allows_registration || takes_all).then_some(status.account)
    }

    fn tasks(&self, account: &str) -> Tasks {
        let mut films = Vec::new();
        let mut descriptions = Vec::new();
        let mut other_accounts = BTreeSet::new();
        for invitation in self.invitations() {
            let served_ms = invitation
                .links
                .iter()
                .flat_map(|it| &it.publication)
                .map(|it| it.finished_ms)
                .max();

            for link in &invitation.links {
                let Some(publication) = &link.publication else { continue };
                let revision = publication.revision;
                if publication.account != account {
                    other_accounts.insert(publication.account.clone());
                } else if publication.state == PublicationState::Waiting {
                    let is_new = !publication.is_begun(link.content_id);
                    films.push((
                        Rank { is_new, is_adopted: revision == ADOPTED, served_ms, revision },
                        link,
                    ));
                } else if publication.state == PublicationState::Done && !publication.is_described {
                    descriptions.push(link);
                }
            }
        }
        films.sort_by_key(|(rank, _)| *rank);

        let retirements = self.invitations().flat_map(|it| &it.retirements);
        Tasks {
            other_accounts,
            films: films.into_iter().take(MAX_TASKS).map(|(_, link)| link.clone()).collect(),
            descriptions: descriptions.into_iter().take(MAX_TASKS).cloned().collect(),
            retirements: retirements
                .filter(|it| it.account == account)
                .take(MAX_TASKS)
                .cloned()
                .collect(),
        }
    }
}

impl Uploads {
    /// The worker that takes new uploads, if there is one.
    pub async fn worker(&self) -> Result<Option<WorkerStatus>, Error> {
        Ok(self.state().await?.worker_status(unix_ms()))
    }

    /// What that worker has said about itself.
    pub async fn worker_settings(&self) -> Result<Option<Worker>, Error> {
        let state = self.state().await?;
        let saved = state.worker.as_ref().filter(|it| it.status(unix_ms()).is_some());
        Ok(saved.map(|it| it.worker.clone()))
    }

    /// Gives the worker the failed films again, and returns their number. An invitation that has reached its limit
    /// of changes must be named, which begins its count anew.
    pub async fn retry(&self, invitation: Option<&str>) -> Result<u64, Error> {
        let mut state = self.state().await?;
        if let Some(name) = invitation {
            self.change(&mut state, name, |saved| saved.invitation.changes = 0).await?;
        }

        let is_due = |it: &Invitation| {
            invitation.is_none_or(|name| name == it.name)
                && it.allows_change()
                && it.links.iter().flat_map(|link| &link.publication).any(Publication::has_failed)
        };
        let mut films = 0;
        for name in state.names_where(is_due) {
            self.change(&mut state, &name, |saved| {
                for publication in saved.invitation.publications_mut().filter(|it| it.has_failed())
                {
                    publication.retry();
                    films += 1;
                }
            })
            .await?;
        }
        Ok(films)
    }

    /// Notes that a worker runs, and returns its tasks.
    pub async fn tasks(&self, worker: Worker) -> Result<Tasks, Error> {
        let account = self.catalogue.normalize(&worker.account);
        let account = account.ok_or_else(|| Error::Invalid("the account is no address".into()))?;
        let worker = Worker { account, ..worker };
        let now_ms = unix_ms();

        let mut state = self.state().await?;
        self.note_request(&mut state, &worker, now_ms).await?;
        if worker.takes_all {
            self.adopt_links(&mut state, &worker.account).await?;
        }
        self.drop_expired_films(&mut state, now_ms).await?;
        Ok(state.tasks(&worker.account))
    }

    /// Saves a report, and returns the link as it is now; `None` if it is gone or has another revision.
    pub async fn report(
        &self,
        name: &str,
        revision: u64,
        report: Report,
    ) -> Result<Option<Link>, Error> {
        let mut state = self.state().await?;
        let known = self.link(name);
        let link = known.clone().and_then(|it| report.clone().apply(it, revision, unix_ms()));

        if let Some(worker) = &mut state.worker {
            worker.activity.take_if(|activity| activity.link == name);
            if let Report::Progress { stage, percent } = report
                && link.is_some()
            {
                worker.activity = Some(Activity { link: name.to_owned(), stage, percent });
            }
        }

        if let Some(link) = link.clone().filter(|_| link != known)
            && let Some(owner) = state.names_where(|it| it.link(name).is_ok()).pop()
        {
            self.change(&mut state, &owner, |it| it.invitation.set_link(link)).await?;
        }
        Ok(link)
    }

    /// Forgets the retirements that the worker has carried out, and has partners drop their cached copies.
    pub async fn confirm_retirements(&self, ids: &[ContentId]) -> Result<(), Error> {
        if ids.len() > MAX_TASKS {
            return Err(Error::Invalid(format!("name at most {MAX_TASKS} films")));
        }
        let films = self.films().await;
        for id in ids.iter().filter(|id| films.borrow().withdrawn.contains(*id)) {
            self.relay()?.record_removal(*id).await;
        }

        let is_done = |retirement: &Retirement| ids.contains(&retirement.content_id);
        let mut state = self.state().await?;
        for name in state.names_where(|it| it.retirements.iter().any(is_done)) {
            self.change(&mut state, &name, |it| {
                it.invitation.retirements.retain(|it| !is_done(it))
            })
            .await?;
            self.delete_if_ended(&mut state, &name).await?;
        }
        Ok(())
    }

    async fn note_request(
        &self,
        state: &mut State,
        worker: &Worker,
        now_ms: u64,
    ) -> Result<(), Error> {
        let known = state.worker.as_ref().filter(|known| known.worker == *worker);
        let is_saved =
            known.is_some_and(|it| it.seen_ms / SAVE_INTERVAL_MS == now_ms / SAVE_INTERVAL_MS);
        let activity = known.and_then(|it| it.activity.clone());
        let saved = SavedWorker { worker: worker.clone(), seen_ms: now_ms, activity };

        if !is_saved {
            self.spool.save_worker(saved.clone()).await?;
        }
        state.worker = Some(saved);
        Ok(())
    }

    /// Gives the worker all links that it does not have yet.
    async fn adopt_links(&self, state: &mut State, account: &str) -> Result<(), Error> {
        let relay = self.relay()?;
        // Version 0.2.0 kept the links of films that the operator removed.
        let is_adopted = |link: &Link| {
            link.publication.is_none() && relay.content_info(link.content_id).is_some()
        };

        for name in state.names_where(|it| it.links.iter().any(is_adopted)) {
            self.change(state, &name, |saved| {
                for link in saved.invitation.links.iter_mut().filter(|link| is_adopted(link)) {
                    link.publication = Some(Publication::new(account.to_owned(), ADOPTED));
                }
            })
            .await?;
        }
        Ok(())
    }

    async fn drop_expired_films(&self, state: &mut State, now_ms: u64) -> Result<(), Error> {
        let has_expired =
            |link: &Link| link.publication.as_ref().is_some_and(|it| it.has_expired_films(now_ms));

        for name in state.names_where(|it| it.links.iter().any(has_expired)) {
            self.change(state, &name, |saved| {
                saved.invitation.publications_mut().for_each(|it| it.drop_expired_films(now_ms));
            })
            .await?;
        }
        Ok(())
    }
}
