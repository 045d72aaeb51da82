//! Task that sends requests to the router, reports the results, and removes all mappings when it
//! ends.

use super::{
    leases::{
        ActiveMapping, Change, Granted, LeaseKey, Leases, MappingError, MappingMethod,
        MappingState, Port, Transport,
    },
    monitor,
    pcp::{self, PcpFailure},
    pinhole, upnp,
    upnp_service::Service,
};
use crate::{AddressPolicy, Event, Multiaddr, config::MappingConfig as Config};
use crab_nat::PortMapping;
use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use libp2p::multiaddr::Protocol;
use nsn_base::{address::quic_addr, clock::sleep_until, uplink::UplinkChange};
use prometheus_endpoint::{CounterVec, U64};
use std::{
    collections::HashMap,
    net::{Ipv6Addr, SocketAddr},
    pin::pin,
    time::Instant,
};
use tokio::{
    sync::{mpsc, watch},
    time::timeout,
};

/// Command for the worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MappingCommand {
    /// Map these listen ports.
    MapPorts(Vec<Port>),
    /// Request all mappings again.
    Retry,
    /// The uplink has changed.
    Uplink(UplinkChange),
}

/// What is needed to remove a mapping.
enum Removal {
    /// The service that has granted it.
    Upnp(Box<Service>),
    Pcp(PortMapping),
    /// The address from which it was requested.
    Pinhole(Ipv6Addr),
}

/// Result of a request.
type RequestResult = Result<(Granted, Removal), PcpFailure>;

/// The worker. Keeps up to three leases and as many pending requests per port, see
/// `nat.mapping.max_ports`.
pub(crate) struct Worker {
    config: Config,
    policy: AddressPolicy,
    /// Secret from which PCP's nonces are derived.
    nonce_key: [u8; 32],
    commands: mpsc::Receiver<MappingCommand>,
    events: mpsc::Sender<Event>,
    state: watch::Sender<MappingState>,
    outcomes: CounterVec<U64>,
    leases: Leases,
    mappings: HashMap<LeaseKey, Removal>,
    requests: FuturesUnordered<BoxFuture<'static, (LeaseKey, RequestResult)>>,
    removals: FuturesUnordered<BoxFuture<'static, ()>>,
}

impl Worker {
    /// `nonce_key` is secret and the same after a restart, so that the router recognises this node.
    pub(crate) fn new(
        config: &Config,
        policy: AddressPolicy,
        nonce_key: [u8; 32],
        commands: mpsc::Receiver<MappingCommand>,
        events: mpsc::Sender<Event>,
        state: watch::Sender<MappingState>,
        outcomes: CounterVec<U64>,
    ) -> Self {
        Self {
            config: config.clone(),
            policy,
            nonce_key,
            commands,
            events,
            state,
            outcomes,
            leases: Leases::new(config),
            mappings: HashMap::new(),
            requests: FuturesUnordered::new(),
            removals: FuturesUnordered::new(),
        }
    }

    /// Runs until the command channel closes, then removes all mappings within
    /// `nat.mapping.remove_timeout`.
    pub(crate) async fn run(mut self) {
        let monitored = watch::Sender::new(Vec::new());
        let mut router_changes = pin!(monitor::changes(self.config.clone(), monitored.subscribe()));

        loop {
            let wakes_at = self.leases.wakes_at();
            tokio::select! {
                command = self.commands.recv() => match command {
                    Some(MappingCommand::MapPorts(ports)) => self.leases.set_ports(&ports, Instant::now()),
                    Some(MappingCommand::Retry) => self.leases.retry_all(Instant::now()),
                    Some(MappingCommand::Uplink(change)) => self.leases.on_uplink_change(&change, Instant::now()),
                    None => break,
                },
                Some((key, answer)) = self.requests.next() => self.on_result(key, answer),
                Some(()) = self.removals.next() => {}
                Some(()) = router_changes.next() => {
                    self.leases.retry_all(Instant::now());
                    _ = self.events.send(Event::RouterChanged).await;
                }
                () = sleep_until(wakes_at) => {}
            }
            for (key, active) in self.leases.due(Instant::now()) {
                self.start_request(key, active);
            }
            for (key, active) in self.leases.unwanted() {
                self.remove(key, active);
            }
            for change in self.leases.changes() {
                let event = match change {
                    Change::Mapped(_, addr) | Change::Lost(_, addr)
                        if !self.policy.allows_ip(addr.ip()) =>
                    {
                        continue;
                    }
                    Change::Mapped(port, addr) => {
                        Event::Mapped(port, multiaddr(port.transport, addr))
                    }
                    Change::Lost(port, addr) => {
                        Event::Unmapped(port, multiaddr(port.transport, addr))
                    }
                };
                // The receiver is gone, so the command channel is closed too.
                if self.events.send(event).await.is_err() {
                    break;
                }
            }

            let mut state = self.leases.state();
            monitored.send_replace(state.active.clone());
            state.active.retain(|mapping| self.policy.allows_ip(mapping.external.ip()));
            self.state.send_replace(state);
        }
        let limit = self.config.remove_timeout;
        let removed = async {
            for (key, active) in self.leases.active() {
                self.remove(key, active);
            }
            // The last requests may have been granted meanwhile.
            self.leases.set_ports(&[], Instant::now());
            loop {
                tokio::select! {
                    Some((key, answer)) = self.requests.next() => self.on_result(key, answer),
                    Some(()) = self.removals.next() => {}
                    else => break,
                }
            }
        };
        if timeout(limit, removed).await.is_err() {
            tracing::debug!(
                target: "nsn::nat",
                "cannot remove all port mappings in time; the rest expires with its lease"
            );
        }
    }

    fn start_request(&mut self, key: LeaseKey, active: Option<ActiveMapping>) {
        let (config, nonce_key) = (self.config.clone(), self.nonce_key);
        let uplink = self.leases.uplink();
        let request = async move {
            let attempt = async {
                match key.method {
                    MappingMethod::Upnp => {
                        let (granted, service) =
                            upnp::map(&config, uplink, key.port, active).await?;
                        Ok((granted, Removal::Upnp(Box::new(service))))
                    }
                    MappingMethod::Pcp => {
                        let mapped = pcp::map(&config, uplink, &nonce_key, key.port, active).await;
                        mapped.map(|(granted, mapping)| (granted, Removal::Pcp(mapping)))
                    }
                    MappingMethod::Pinhole => {
                        let own = uplink.v6.ok_or(MappingError::NoRouter)?;
                        let granted =
                            pinhole::request(&config, &nonce_key, own, key.port, config.lease);
                        Ok((granted.await?, Removal::Pinhole(own)))
                    }
                }
            };
            let answer = timeout(config.timeout, attempt).await;
            (key, answer.unwrap_or_else(|_| Err(MappingError::Timeout.into())))
        };
        self.requests.push(request.boxed());
    }

    fn on_result(&mut self, key: LeaseKey, answer: RequestResult) {
        let (result, refused_for) = match answer {
            Ok((granted, removal)) => {
                self.mappings.insert(key, removal);
                (Ok(granted), None)
            }
            Err(PcpFailure { error, lasts }) => (Err(error), lasts),
        };
        let granted = result.ok();
        let address_error = granted.and_then(|granted| match granted.external.ip() {
            ip if ip.is_unspecified() => Some(MappingError::NoAddress),
            ip => (!self.policy.allows_ip(ip)).then_some(MappingError::Impossible),
        });
        let error = result.err().or(address_error);
        let label = error.map_or("mapped", MappingError::label);
        self.outcomes.with_label_values(&[label]).inc();
        let wanted = self.leases.on_result(key, result, Instant::now());
        if let Some(error) = address_error {
            self.leases.on_unusable_address(key, error);
        }
        if let Some(lasts) = refused_for {
            self.leases.on_refused_for(key, lasts, Instant::now());
        }
        if let Some(Granted { external, protocol, lease }) = granted
            && !wanted
        {
            let ends = Instant::now() + lease;
            self.remove(key, ActiveMapping { port: key.port, external, protocol, ends });
        }
    }

    fn remove(&mut self, key: LeaseKey, active: ActiveMapping) {
        let Some(removal) = self.mappings.remove(&key) else { return };
        let config = self.config.clone();
        let nonce_key = self.nonce_key;
        let removal = async move {
            let removed = async {
                match removal {
                    Removal::Pcp(mapping) => drop(mapping.try_drop().await),
                    Removal::Upnp(service) => upnp::remove(&config, &service, active).await,
                    Removal::Pinhole(own) => {
                        pinhole::remove(&config, &nonce_key, own, key.port).await
                    }
                }
            };
            // A mapping that cannot be removed expires with its lease.
            let _ = timeout(config.timeout, removed).await;
        };
        self.removals.push(removal.boxed());
    }
}

fn multiaddr(transport: Transport, addr: SocketAddr) -> Multiaddr {
    match transport {
        Transport::Udp => quic_addr(addr),
        Transport::Tcp => Multiaddr::from(addr.ip()).with(Protocol::Tcp(addr.port())),
    }
}
