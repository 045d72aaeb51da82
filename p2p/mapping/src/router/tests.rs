//! Tests of the worker with simulated routers on loopback.

mod pcp_router;
mod upnp_router;

use self::{
    pcp_router::{Gateway, gateway},
    upnp_router::{RouterBehaviour, upnp, upnp_at},
};
use super::{
    ActiveMapping, MappingCommand, MappingError, MappingProtocol, MappingState, Port, RouterView,
    Transport, Worker, discover_routers,
};
use crate::{
    AddressPolicy, AutoSwitch, Event, MappingConfig as Config, MappingMetrics,
    metrics_builder::MetricsBuilder,
};
use prometheus_endpoint::{CounterVec, U64};
use std::{
    net::{IpAddr, SocketAddr},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::{
    sync::{mpsc, watch},
    task::JoinHandle,
    time::timeout,
};

const TIMEOUT: Duration = Duration::from_secs(20);

const UDP: Port = Port::new(Transport::Udp, 9000);

/// Log of the requests to a router.
type Calls = Arc<Mutex<Vec<String>>>;

struct TestWorker {
    commands: Option<mpsc::Sender<MappingCommand>>,
    events: mpsc::Receiver<Event>,
    state: watch::Receiver<MappingState>,
    outcomes: CounterVec<U64>,
    task: JoinHandle<()>,
}

impl TestWorker {
    fn start(config: Config, policy: AddressPolicy) -> Self {
        let (commands, command_receiver) = mpsc::channel(1);
        let (event_sender, events) = mpsc::channel(8);
        let (state_sender, state) = watch::channel(MappingState::default());
        let outcomes = MappingMetrics::make(&MetricsBuilder(None)).unwrap().mapping_answers;
        let worker = Worker::new(
            &config,
            policy,
            [1; 32],
            command_receiver,
            event_sender,
            state_sender,
            outcomes.clone(),
        );
        let task = tokio::spawn(worker.run());
        Self { commands: Some(commands), events, state, outcomes, task }
    }

    fn upnp(search: SocketAddr) -> Self {
        let config =
            Config { pcp: false, upnp_search: search, timeout: Duration::from_secs(1), ..config() };
        Self::start(config, AddressPolicy::Global)
    }

    fn pcp(gateway: IpAddr) -> Self {
        let config = Config { upnp: false, gateway: Some(gateway), ..config() };
        Self::start(config, AddressPolicy::Global)
    }

    async fn send(&self, command: MappingCommand) {
        self.commands.as_ref().unwrap().send(command).await.unwrap();
    }

    /// Waits for the first active mapping.
    async fn active_mapping(&mut self) -> ActiveMapping {
        self.state.wait_for(|state| !state.active.is_empty()).await.unwrap().active[0]
    }

    async fn next_event(&mut self) -> Event {
        timeout(TIMEOUT, self.events.recv()).await.unwrap().unwrap()
    }

    /// Waits until `count` requests have ended with this label. Metrics send no notifications.
    async fn wait_for_outcome(&self, label: &str, count: u64) {
        let counted = async {
            while self.outcomes.with_label_values(&[label]).get() < count {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(TIMEOUT, counted).await.unwrap_or_else(|_| panic!("too few ended with {label}"));
    }

    async fn stop(mut self) -> Duration {
        let began = Instant::now();
        self.commands = None;
        self.events.close();
        timeout(TIMEOUT, self.task).await.unwrap().unwrap();
        began.elapsed()
    }
}

fn config() -> Config {
    Config { enabled: AutoSwitch::On, ..Config::default() }
}

fn calls(calls: &Calls) -> Vec<String> {
    calls.lock().unwrap().clone()
}

fn mapped(port: u16) -> Event {
    Event::Mapped(UDP, format!("/ip4/8.8.8.8/udp/{port}/quic-v1").parse().unwrap())
}

#[tokio::test]
async fn upnp_maps_the_listen_port_and_removes_it() {
    let (search, requests) = upnp(RouterBehaviour::Honest).await;
    let mut running = TestWorker::upnp(search);
    running.send(MappingCommand::MapPorts(vec![UDP])).await;
    assert_eq!(running.next_event().await, mapped(9000));
    let mapping = running.active_mapping().await;
    assert_eq!((mapping.protocol, mapping.port), (MappingProtocol::Upnp, UDP));
    running.stop().await;
    assert_eq!(
        calls(&requests),
        ["GetExternalIPAddress", "AddPortMapping 9000 3600", "DeletePortMapping 9000"]
    );
}

#[tokio::test]
async fn occupied_port_is_replaced_by_a_fixed_one_or_else_any() {
    for (behaviour, port) in
        [(RouterBehaviour::PortTaken, 9010), (RouterBehaviour::AllPortsTaken, 4321)]
    {
        let (search, requests) = upnp(behaviour).await;
        let mut running = TestWorker::upnp(search);
        running.send(MappingCommand::MapPorts(vec![UDP])).await;
        assert_eq!(running.next_event().await, mapped(port));
        running.stop().await;
        assert!(calls(&requests).contains(&format!("DeletePortMapping {port}")));
    }
}

#[tokio::test]
async fn gateway_is_preferred_to_a_faster_device() {
    let (search, access_point) = upnp(RouterBehaviour::PrivateAddress).await;
    let gateway = IpAddr::from([127, 0, 0, 9]);
    upnp_at(RouterBehaviour::DeafToFirstSearch, (gateway, search.port()).into()).await;

    let config = Config { pcp: false, upnp_search: search, gateway: Some(gateway), ..config() };
    let mut running = TestWorker::start(config, AddressPolicy::Global);
    running.send(MappingCommand::MapPorts(vec![UDP])).await;
    assert_eq!(running.next_event().await, mapped(9000));
    assert!(calls(&access_point).is_empty());
}

#[tokio::test]
async fn mapping_behind_a_modem_is_kept() {
    let (search, requests) = upnp(RouterBehaviour::PrivateAddress).await;
    let running = TestWorker::upnp(search);
    running.send(MappingCommand::MapPorts(vec![UDP])).await;
    running.wait_for_outcome("impossible", 1).await;
    running.send(MappingCommand::Retry).await;
    running.wait_for_outcome("impossible", 2).await;

    assert!(!calls(&requests).contains(&"DeletePortMapping 9000".to_owned()));
}

#[tokio::test]
async fn service_of_the_uplink_is_used() {
    for (behaviour, expected) in [
        (RouterBehaviour::PppOnly, &["GetExternalIPAddress", "AddPortMapping 9000 3600"][..]),
        // The status of both is asked for.
        (RouterBehaviour::PppConnected, &["GetStatusInfo", "GetStatusInfo"]),
        (RouterBehaviour::SilentService, &["GetStatusInfo", "AddPortMapping 9000 3600"]),
        (RouterBehaviour::DeafToFirstSearch, &["AddPortMapping 9000 3600"]),
    ] {
        let (search, requests) = upnp(behaviour).await;
        let mut running = TestWorker::upnp(search);
        running.send(MappingCommand::MapPorts(vec![UDP])).await;
        assert_eq!(running.next_event().await, mapped(9000), "{behaviour:?}");
        let calls = calls(&requests);
        let found: Vec<&String> =
            calls.iter().filter(|call| expected.contains(&call.as_str())).collect();
        assert_eq!(found, expected, "{behaviour:?}: {calls:?}");
        running.stop().await;
    }
}

#[tokio::test]
async fn taken_port_and_permanent_lease_combine() {
    for behaviour in
        [RouterBehaviour::PortTakenThenPermanent, RouterBehaviour::PermanentThenPortTaken]
    {
        let (search, _) = upnp(behaviour).await;
        let mut running = TestWorker::upnp(search);
        running.send(MappingCommand::MapPorts(vec![UDP])).await;
        let Event::Mapped(port, addr) = running.next_event().await else { panic!() };
        assert_ne!(Event::Mapped(port, addr), mapped(9000), "{behaviour:?}");
        running.stop().await;
    }
}

#[tokio::test]
async fn permanent_mapping_is_still_renewed() {
    let (search, _) = upnp(RouterBehaviour::Permanent).await;
    let mut running = TestWorker::upnp(search);
    running.send(MappingCommand::MapPorts(vec![UDP])).await;
    assert_eq!(running.next_event().await, mapped(9000));
    let ends = running.active_mapping().await.ends;
    assert!(ends <= Instant::now() + Duration::from_secs(3600));
    running.stop().await;
}

#[tokio::test]
async fn odd_routers_keep_the_port_and_remove_it() {
    let (add, add_permanent, delete) =
        ("AddPortMapping 9000 3600", "AddPortMapping 9000 0", "DeletePortMapping 9000");
    for (behaviour, outcome, expected) in [
        (
            RouterBehaviour::PermanentBy402,
            "mapped",
            &[add, add_permanent, add, add_permanent, delete][..],
        ),
        (RouterBehaviour::ConflictAtRenewal, "mapped", &[add, add, delete, add, delete]),
        (RouterBehaviour::EmptyAddress, "no_address", &[add, add, delete]),
    ] {
        let (search, requests) = upnp(behaviour).await;
        let running = TestWorker::upnp(search);
        running.send(MappingCommand::MapPorts(vec![UDP])).await;
        running.wait_for_outcome(outcome, 1).await;
        running.send(MappingCommand::Retry).await;
        running.wait_for_outcome(outcome, 2).await;
        running.stop().await;

        let mut changes = calls(&requests);
        changes.retain(|call| !call.starts_with("Get"));
        assert_eq!(changes, expected, "{behaviour:?}");
    }
}

#[tokio::test]
async fn removal_does_not_wait_for_a_slow_search() {
    let (search, requests) = upnp(RouterBehaviour::SlowSearch).await;
    let config = Config { pcp: false, upnp_search: search, ..config() };
    let mut running = TestWorker::start(config, AddressPolicy::Global);
    running.send(MappingCommand::MapPorts(vec![UDP])).await;
    assert_eq!(running.next_event().await, mapped(9000));

    running.stop().await;
    assert_eq!(calls(&requests).last().unwrap(), "DeletePortMapping 9000");
}

#[tokio::test]
async fn invalid_upnp_responses_are_counted() {
    for (behaviour, error) in [
        (RouterBehaviour::HugeDescription, MappingError::Malformed),
        (RouterBehaviour::EndlessDescription, MappingError::Malformed),
        (RouterBehaviour::EndlessAnswer, MappingError::Malformed),
        (RouterBehaviour::NestedAnswer, MappingError::Malformed),
        (RouterBehaviour::SilentDescription, MappingError::Timeout),
        (RouterBehaviour::ForeignDescription, MappingError::Malformed),
        (RouterBehaviour::Garbage, MappingError::Malformed),
        (RouterBehaviour::Refuses, MappingError::Refused),
        (RouterBehaviour::PrivateAddress, MappingError::Impossible),
    ] {
        let (search, requests) = upnp(behaviour).await;
        let mut running = TestWorker::upnp(search);
        running.send(MappingCommand::MapPorts(vec![UDP])).await;
        running.wait_for_outcome(error.label(), 1).await;
        assert!(running.events.try_recv().is_err(), "{behaviour:?}: no mapping is reported");
        assert!(running.state.borrow().active.is_empty(), "{behaviour:?}");
        running.stop().await;
        if behaviour == RouterBehaviour::PrivateAddress {
            assert!(calls(&requests).contains(&"DeletePortMapping 9000".to_owned()));
        }
    }
}

#[tokio::test]
async fn pcp_maps_renews_and_removes() {
    let (router, requests) = gateway(Gateway::Pcp).await;
    let mut running = TestWorker::pcp(router);
    running.send(MappingCommand::MapPorts(vec![UDP])).await;
    assert_eq!(running.next_event().await, mapped(7777));
    assert_eq!(running.active_mapping().await.protocol, MappingProtocol::Pcp);
    running.send(MappingCommand::Retry).await;
    running.wait_for_outcome("mapped", 2).await;
    running.stop().await;
    assert_eq!(calls(&requests), ["map 3600", "map 3600", "map 0"]);
}

#[tokio::test]
async fn restarted_node_renews_its_pcp_mapping() {
    let (router, requests) = gateway(Gateway::StrictPcp).await;
    for _ in 0..2 {
        let mut running = TestWorker::pcp(router);
        running.send(MappingCommand::MapPorts(vec![UDP])).await;
        assert_eq!(running.next_event().await, mapped(7777));
        // A crash: the mapping is not removed.
        running.task.abort();
    }
    assert_eq!(calls(&requests), ["map 3600", "map 3600"]);
}

#[tokio::test]
async fn router_without_pcp_uses_nat_pmp() {
    let (router, requests) = gateway(Gateway::NatPmp).await;
    let mut running = TestWorker::pcp(router);
    running.send(MappingCommand::MapPorts(vec![UDP])).await;
    assert_eq!(running.next_event().await, mapped(5555));
    assert_eq!(running.active_mapping().await.protocol, MappingProtocol::NatPmp);
    running.stop().await;
    assert_eq!(calls(&requests), ["map 3600", "map 0"]);
}

#[tokio::test]
async fn invalid_pcp_responses_and_timeouts_are_counted() {
    for (behaviour, error) in [
        (Gateway::Truncated, MappingError::Malformed),
        (Gateway::NoLease, MappingError::Malformed),
        (Gateway::Silent, MappingError::Timeout),
    ] {
        let (router, _) = gateway(behaviour).await;
        let mut running = TestWorker::pcp(router);
        running.send(MappingCommand::MapPorts(vec![UDP])).await;
        running.wait_for_outcome(error.label(), 1).await;
        assert!(running.events.try_recv().is_err(), "{behaviour:?}");
        running.stop().await;
    }
}

#[tokio::test]
async fn closed_listen_port_is_unmapped() {
    let (search, requests) = upnp(RouterBehaviour::Honest).await;
    let mut running = TestWorker::upnp(search);
    running.send(MappingCommand::MapPorts(vec![UDP])).await;
    assert_eq!(running.next_event().await, mapped(9000));
    running.send(MappingCommand::MapPorts(vec![])).await;
    assert_eq!(
        running.next_event().await,
        Event::Unmapped(UDP, "/ip4/8.8.8.8/udp/9000/quic-v1".parse().unwrap())
    );
    running.stop().await;
    assert!(calls(&requests).contains(&"DeletePortMapping 9000".to_owned()));
}

#[tokio::test]
async fn unresponsive_router_does_not_delay_shutdown() {
    let (search, _) = upnp(RouterBehaviour::Honest).await;
    let mut running = TestWorker::upnp(search);
    running.send(MappingCommand::MapPorts(vec![UDP])).await;
    running.next_event().await;
    // The next request gets no response.
    let (router, _) = gateway(Gateway::Silent).await;
    let silent = Config {
        upnp: false,
        gateway: Some(router),
        remove_timeout: Duration::from_millis(200),
        ..config()
    };
    let busy = TestWorker::start(silent, AddressPolicy::Global);
    busy.send(MappingCommand::MapPorts(vec![UDP])).await;
    assert!(busy.stop().await < Duration::from_secs(2));
    running.stop().await;
}

#[tokio::test]
async fn discovery_reports_protocols_without_mapping() {
    let (search, upnp_calls) = upnp(RouterBehaviour::Honest).await;
    let (router, pcp_calls) = gateway(Gateway::NatPmp).await;
    let config = Config { upnp_search: search, gateway: Some(router), ..config() };
    let external_ip = Some(IpAddr::from([8, 8, 8, 8]));
    let expected = [MappingProtocol::Upnp, MappingProtocol::NatPmp].map(|protocol| RouterView {
        protocol,
        external_ip,
        failed: None,
    });
    assert_eq!(discover_routers(&config, AddressPolicy::Global).await, expected);
    assert_eq!(calls(&upnp_calls), ["GetExternalIPAddress"]);
    assert_eq!(calls(&pcp_calls), Vec::<String>::new());
}

#[tokio::test]
async fn discovery_reports_failures_in_time() {
    let (search, _) = upnp(RouterBehaviour::PrivateAddress).await;
    let (router, _) = gateway(Gateway::Silent).await;
    let config = Config { upnp_search: search, gateway: Some(router), ..config() };
    let found = discover_routers(&config, AddressPolicy::Global).await;
    let errors: Vec<_> = found.iter().map(|found| found.failed.unwrap()).collect();
    assert_eq!(errors, ["impossible", "timeout"]);
    let off = Config { upnp: false, pcp: false, ..config };
    assert_eq!(discover_routers(&off, AddressPolicy::Global).await, []);
}

#[tokio::test]
async fn pcp_only_router_is_detected_by_its_version() {
    let (router, requests) = gateway(Gateway::PcpOnly).await;
    let config = Config { upnp: false, gateway: Some(router), ..config() };
    let found = discover_routers(&config, AddressPolicy::Global).await;
    assert_eq!(
        found,
        [RouterView { protocol: MappingProtocol::Pcp, external_ip: None, failed: None }]
    );
    assert_eq!(calls(&requests), Vec::<String>::new());
}
