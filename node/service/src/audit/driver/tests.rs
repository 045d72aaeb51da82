//! Complete windows on a simulated chain and network. The tests wait for actions of the driver,
//! never for a time.

use std::sync::atomic::{AtomicBool, Ordering};

use nsn_relay::{BlobId, ContentId};
use pallet_audits_runtime_api::{Counts, Entry, Subject};
use prometheus_endpoint::Registry;
use tokio::sync::mpsc;

use super::{
    super::plan::{Basis, Claim},
    *,
};

const SLOT: Duration = Duration::from_millis(100);
const KEY: [u8; 32] = [7; 32];
/// What subject 1 has to hold.
const ASSIGNED: Claim =
    Claim { blob: Blob::Content(ContentId(BlobId([8; 32]))), basis: Basis::Assigned };

/// A chain with windows of ten blocks, whose state is set by the test.
struct SimulatedChain {
    subjects: Mutex<Vec<Subject>>,
    reported: AtomicBool,
    catching_up: AtomicBool,
    /// Blocks at which the duty was read.
    duty_reads: mpsc::UnboundedSender<u32>,
    /// One message for each block that the driver processes.
    processed: mpsc::UnboundedSender<()>,
    /// Submitted reports, with the number of the best block.
    reports: mpsc::UnboundedSender<(u32, Report)>,
}

/// A block whose hash is its number.
fn block(number: u32) -> BlockRef {
    BlockRef { number, hash: Hash::from_low_u64_be(number.into()) }
}

impl AuditChain for SimulatedChain {
    fn keys(&self) -> Vec<sr25519::Public> {
        vec![sr25519::Public::from_raw([1; 32]), sr25519::Public::from_raw(KEY)]
    }

    fn duty(&self, at: Hash, key: &sr25519::Public) -> Result<Option<Duty>, BoxError> {
        let number = u32::try_from(at.to_low_u64_be())?;
        if key.0 == KEY {
            self.duty_reads.send(number)?;
        }
        Ok((key.0 == KEY).then(|| Duty {
            session: 1,
            window: number / 10,
            reporter: 4,
            begins: number / 10 * 10,
            reports_from: number / 10 * 10 + 5,
            ends: number / 10 * 10 + 9,
            subjects: self.subjects.lock().unwrap().clone(),
            reported: self.reported.load(Ordering::SeqCst),
        }))
    }

    /// Subject 1 is a storage node.
    fn assigned(&self, _: &Duty) -> Result<Assigned, BoxError> {
        Ok([(subject(1).binding, vec![ContentId(BlobId([8; 32]))])].into())
    }

    fn registered(&self, _: &Duty, _: usize) -> Result<Vec<ContentId>, BoxError> {
        Ok(Vec::new())
    }

    async fn report(&self, at: Hash, key: sr25519::Public, report: Report) {
        assert_eq!(key.0, KEY);
        let number = u32::try_from(at.to_low_u64_be()).unwrap();
        self.reports.send((number, report)).unwrap();
    }

    fn is_catching_up(&self) -> bool {
        self.processed.send(()).unwrap();
        self.catching_up.load(Ordering::SeqCst)
    }
}

/// A network of three kinds of subjects: key [1; 32] serves, [2; 32] refuses and [3; 32] never
/// responds.
#[derive(Clone)]
struct SimulatedNetwork(mpsc::UnboundedSender<Probe>);

impl AuditNetwork for SimulatedNetwork {
    fn open_window(&mut self, _: u32, _: Duration) {}

    async fn lookup(&self, _: Blob) -> Option<Vec<OverlayKey>> {
        None
    }

    async fn is_online(&self, _: OverlayKey) -> bool {
        false
    }

    async fn probe(&self, probe: Probe) -> ProbeReport {
        self.0.send(probe).unwrap();
        let result = match probe.subject.key[0] {
            1 => ProbeResult::Served,
            2 => ProbeResult::NotFound,
            _ => std::future::pending().await,
        };
        ProbeReport { result, super_node: true, took: Duration::from_millis(20), upcoming: None }
    }
}

fn subject(n: u8) -> Subject {
    Subject { binding: 10 - u32::from(n), key: [n; 32] }
}

struct Auditor {
    chain: Arc<SimulatedChain>,
    heads: watch::Sender<BlockRef>,
    duty_reads: mpsc::UnboundedReceiver<u32>,
    processed: mpsc::UnboundedReceiver<()>,
    probes: mpsc::UnboundedReceiver<Probe>,
    reports: mpsc::UnboundedReceiver<(u32, Report)>,
    metrics: Metrics,
    shutdown: CancellationToken,
    dir: tempfile::TempDir,
    driver: tokio::task::JoinHandle<Result<(), BoxError>>,
}

impl Auditor {
    /// Starts an auditor at block 100, with subjects 1 to 3 and itself as subject 4.
    fn start(catching_up: bool) -> Self {
        let (reports_sender, reports) = mpsc::unbounded_channel();
        let (probes_sender, probes) = mpsc::unbounded_channel();
        let (duty_reads_sender, duty_reads) = mpsc::unbounded_channel();
        let (processed_sender, processed) = mpsc::unbounded_channel();
        let (heads, receiver) = watch::channel(block(100));
        let chain = Arc::new(SimulatedChain {
            subjects: Mutex::new((1..=4).map(subject).collect()),
            reported: false.into(),
            catching_up: catching_up.into(),
            duty_reads: duty_reads_sender,
            processed: processed_sender,
            reports: reports_sender,
        });
        let mut cache = AuditCache::new(0);
        for n in 1..=4 {
            cache.record_announcement([n; 32], ContentId(BlobId([9; 32])), true);
        }
        let metrics = Metrics::register(&Registry::new()).unwrap();
        let shutdown = CancellationToken::new();
        let dir = tempfile::tempdir().unwrap();
        let driver = Driver {
            config: Config { deadline: SLOT / 2, ..Config::default() },
            slot: SLOT,
            chain: chain.clone(),
            net: SimulatedNetwork(probes_sender),
            heads: receiver,
            cache: Arc::new(Mutex::new(cache)),
            file: dir.path().join("known"),
            own_key: [4; 32],
            metrics: metrics.clone(),
            state: State::default(),
        };
        let driver = tokio::spawn(driver.run(shutdown.clone()));
        Self {
            chain,
            heads,
            duty_reads,
            processed,
            probes,
            reports,
            metrics,
            shutdown,
            dir,
            driver,
        }
    }

    /// Announces block `number`, and waits until the duty was read at it.
    async fn block(&mut self, number: u32) {
        self.heads.send_replace(block(number));
        while self.duty_reads.recv().await.unwrap() != number {}
    }

    /// Waits until all probes of a window were sent: three are served, two refused and one stays
    /// without a response. The auditor does not probe itself.
    async fn wait_for_probes(&mut self) {
        let mut probes = Vec::new();
        while probes.len() < 3 + 2 + 1 {
            let probe = self.probes.recv().await.unwrap();
            assert_eq!(probe.claim == ASSIGNED, probe.subject == subject(1));
            probes.push(probe.subject.key[0]);
        }
        probes.sort_unstable();
        assert_eq!(probes, [1, 1, 1, 2, 2, 3]);
    }

    async fn stop(&mut self) {
        self.shutdown.cancel();
        (&mut self.driver).await.unwrap().unwrap();
    }
}

fn entry(n: u8, served: u8, missed: u8) -> Entry {
    Entry { binding: subject(n).binding, counts: Counts::new(served, missed).unwrap() }
}

#[tokio::test]
async fn audit_window_ends_with_one_report() {
    let mut auditor = Auditor::start(false);
    auditor.wait_for_probes().await;
    auditor.block(107).await;
    let (_, report) = auditor.reports.recv().await.unwrap();
    assert_eq!((report.session, report.window, report.reporter), (1, 10, 4));
    // A probe that is still running when reports begin does not count: its deadline has not passed.
    assert_eq!(report.entries, [entry(2, 0, 2), entry(1, 3, 0)]);

    auditor.chain.reported.store(true, Ordering::SeqCst);
    auditor.block(108).await;
    // The duty of the next window is read when this one is closed.
    auditor.block(110).await;
    assert_eq!(auditor.metrics.windows(Outcome::Reported), 1);
    assert!(auditor.reports.try_recv().is_err(), "reported twice");
    auditor.stop().await;
    let saved = persistence::load(&auditor.dir.path().join("known"));
    assert_eq!(saved.len(), 4, "the cache is saved");
}

#[tokio::test]
async fn missing_report_is_submitted_again() {
    let mut auditor = Auditor::start(false);
    auditor.wait_for_probes().await;
    auditor.block(107).await;
    let (_, report) = auditor.reports.recv().await.unwrap();
    auditor.block(108).await;
    auditor.block(109).await;
    assert_eq!(auditor.reports.recv().await, Some((109, report)), "not so soon as at 108");
    auditor.block(110).await;
    assert_eq!(auditor.metrics.windows(Outcome::Unreported), 1);
    auditor.wait_for_probes().await;
    auditor.block(117).await;
    assert_eq!(auditor.reports.recv().await.unwrap().1.window, 11);
    auditor.stop().await;
}

#[tokio::test]
async fn former_subjects_are_not_reported_after_a_reorg() {
    let mut auditor = Auditor::start(false);
    auditor.wait_for_probes().await;
    auditor.chain.subjects.lock().unwrap().retain(|subject| subject.key != [2; 32]);
    auditor.block(107).await;
    let (_, report) = auditor.reports.recv().await.unwrap();
    assert_eq!(report.entries, [entry(1, 3, 0)]);
    auditor.stop().await;
}

#[tokio::test]
async fn syncing_node_does_not_audit() {
    let mut auditor = Auditor::start(true);
    for number in [110, 120] {
        auditor.processed.recv().await.unwrap();
        auditor.heads.send_replace(block(number));
    }
    auditor.processed.recv().await.unwrap();
    auditor.stop().await;
    assert!(auditor.duty_reads.try_recv().is_err(), "a duty was read");
}
