//! Message validation in a task of its own, beside the swarm's.
//!
//! One task validates all messages. Most of the time goes into the signature, 45 us, and only new
//! messages arrive here, so one task handles 20,000 messages a second and keeps the order of each
//! author's messages. Results return in batches, so that under load neither side wakes for each
//! message.
//! ```text
//! driver ── ValidationQueue::submit ──▶ bounded channel ──▶ ValidationWorker ──▶ batches ──▶
//! driver
//! ```
//!
//! A message is in flight from [`ValidationQueue::submit`] until the driver has its result.
//! Messages and bytes in flight are bounded; what exceeds the bound is refused at once. One peer
//! may have at most as many in flight as are still free: a flooding peer gets half, a second one a
//! third, and some always remain for others (Choudhury and Hahne, "Dynamic queue length thresholds
//! for shared-memory packet switches", 1998, with a factor of 1).

use super::{
    Config,
    message_log::Arrival,
    validate::{MessageValidator, Reason, Refusal, ValidationJob},
};
use crate::{PeerId, clock::unix_ms};
use std::collections::{HashMap, hash_map::Entry};
use tokio::sync::mpsc;

/// Maximum number of messages validated before their results are returned. At 45 us each, a batch
/// takes at most 3 ms.
const BATCH: usize = 64;

/// A validated message. It keeps the envelope until the driver has counted its bytes as done.
#[derive(Debug)]
pub struct ValidatedMessage {
    pub(crate) job: ValidationJob,
    pub(crate) outcome: Result<Arrival, Refusal>,
}

/// The driver's end of the validation queue.
pub(crate) struct ValidationQueue {
    /// Has a capacity of `max_messages`, so it is never full when `submit` accepts a message.
    jobs: mpsc::Sender<ValidationJob>,
    results: mpsc::Receiver<Vec<ValidatedMessage>>,
    max_messages: usize,
    max_bytes: usize,
    all: InFlight,
    /// In flight by forwarding peer, about 80 bytes each; at most one entry for each message in
    /// flight.
    senders: HashMap<PeerId, InFlight>,
}

/// Messages and bytes that are queued or being validated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct InFlight {
    messages: usize,
    bytes: usize,
}

impl InFlight {
    fn begin(&mut self, len: usize) {
        self.messages += 1;
        self.bytes += len;
    }

    fn end(&mut self, len: usize) {
        self.messages = self.messages.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(len);
    }
}

/// The worker's end of the validation queue. [`Self::run`] must be polled.
pub struct ValidationWorker {
    jobs: mpsc::Receiver<ValidationJob>,
    results: mpsc::Sender<Vec<ValidatedMessage>>,
    validator: MessageValidator,
}

/// Creates both ends of the validation queue.
pub(crate) fn validation_queue(
    config: &Config,
    validator: MessageValidator,
) -> (ValidationQueue, ValidationWorker) {
    let (sender, jobs) = mpsc::channel(config.validations);
    // Each batch contains at least one message in flight, so this channel is never full either.
    let (results, receiver) = mpsc::channel(config.validations);
    let queue = ValidationQueue {
        jobs: sender,
        results: receiver,
        max_messages: config.validations,
        max_bytes: config.validation_bytes,
        all: InFlight::default(),
        senders: HashMap::new(),
    };
    (queue, ValidationWorker { jobs, results, validator })
}

impl ValidationQueue {
    /// Queues a message, or refuses it if too much is in flight, in total or from the peer that
    /// forwarded it.
    pub(crate) fn submit(&mut self, job: ValidationJob) -> Result<(), Reason> {
        let (from, len) = (job.from, job.data.len());
        let free = InFlight {
            messages: self.max_messages.saturating_sub(self.all.messages),
            bytes: self.max_bytes.saturating_sub(self.all.bytes),
        };
        let in_flight = self.senders.get(&from).copied().unwrap_or_default();
        if len > free.bytes || in_flight.messages >= free.messages || in_flight.bytes >= free.bytes
        {
            return Err(Reason::Overloaded);
        }
        self.jobs.try_send(job).map_err(|_| Reason::Overloaded)?;
        self.all.begin(len);
        self.senders.entry(from).or_default().begin(len);
        Ok(())
    }

    /// The next results; `None` once the worker has ended. Cancel safe.
    pub(crate) async fn next_results(&mut self) -> Option<Vec<ValidatedMessage>> {
        let batch = self.results.recv().await?;
        for ValidatedMessage { job, .. } in &batch {
            self.all.end(job.data.len());
            if let Entry::Occupied(mut in_flight) = self.senders.entry(job.from) {
                in_flight.get_mut().end(job.data.len());
                if in_flight.get().messages == 0 {
                    in_flight.remove();
                }
            }
        }
        Some(batch)
    }
}

impl ValidationWorker {
    /// Validates messages until the driver's end is dropped.
    pub async fn run(mut self) {
        let mut jobs = Vec::with_capacity(BATCH);
        while self.jobs.recv_many(&mut jobs, BATCH).await > 0 {
            let now_ms = unix_ms();
            let batch = jobs
                .drain(..)
                .map(|job| ValidatedMessage { outcome: self.validator.validate(&job, now_ms), job })
                .collect();
            if self.results.send(batch).await.is_err() {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::validate::tests::{identity, job, signed_job, validator};
    use std::sync::Arc;

    /// A message with the current time, since the worker uses the system clock.
    fn current_job(n: u32) -> ValidationJob {
        signed_job(1, n.to_be_bytes().to_vec(), unix_ms(), 60_000)
    }

    #[tokio::test]
    async fn queue_is_bounded_and_keeps_the_order() {
        let config = Config { validations: 8, validation_bytes: 1000, ..Config::default() };
        let (mut queue, worker) = validation_queue(&config, validator(&config, &Arc::default()));
        // Messages of one author, forwarded by different peers.
        let forwarded_by =
            |n, from| ValidationJob { from: identity(from).peer_id(), ..current_job(n) };
        for n in 0..8 {
            let from = u8::try_from(n).unwrap() + 10;
            queue.submit(forwarded_by(n, from)).unwrap();
        }
        assert!(queue.submit(forwarded_by(8, 20)).is_err(), "messages");
        let worker = tokio::spawn(worker.run());
        let mut seen = Vec::new();
        while seen.len() < 8 {
            for validated in queue.next_results().await.unwrap() {
                let message = validated.outcome.unwrap().message;
                seen.push(u32::from_be_bytes(message.payload[..].try_into().unwrap()));
            }
        }
        assert_eq!(seen, (0..8).collect::<Vec<_>>());
        assert_eq!((queue.all, queue.senders.len()), (InFlight::default(), 0));
        queue.submit(job(1, vec![0; 600])).unwrap();
        assert!(queue.submit(job(2, vec![0; 600])).is_err(), "bytes");
        drop(queue);
        worker.await.unwrap();
    }

    #[test]
    fn flooding_peer_leaves_capacity_for_others() {
        let config = Config { validations: 1000, validation_bytes: 100_000, ..Config::default() };
        let (mut queue, _worker) = validation_queue(&config, validator(&config, &Arc::default()));
        let mut flood = |from, len| {
            let message = job(from, vec![0; len]);
            let again = || ValidationJob {
                data: message.data.clone(),
                origin: message.origin.clone(),
                pubsub: Vec::new(),
                ..message
            };
            (0..2000).take_while(|_| queue.submit(again()).is_ok()).count()
        };
        assert_eq!(flood(1, 1), 500);
        assert_eq!(flood(2, 1), 250);
        assert!(queue.submit(job(3, vec![0; 50_000])).is_ok(), "a large message of another peer");
        assert!(queue.submit(job(3, vec![0; 1])).is_err(), "as much as is free already");
        assert!(queue.submit(job(4, vec![0; 1])).is_ok());
    }
}
