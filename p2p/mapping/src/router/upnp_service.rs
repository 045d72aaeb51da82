//! A port mapping service of a UPnP router. The crate igd-next encodes and decodes SOAP, over
//! [our own HTTP](http).

use super::{
    http,
    leases::{MappingError, Transport},
    upnp_description::{self, WanService},
};
use igd_next::{
    AddAnyPortError, AddPortError, GetExternalIpError, PortMappingProtocol, RequestError,
    aio::{Gateway, Provider},
};
use nsn_base::host::MIN_UNPRIVILEGED_PORT;
use std::{
    collections::HashMap,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};

/// Description of the mapping on the router.
const DESCRIPTION: &str = "nsn-node";

/// The duration that asks for a mapping without expiry, in seconds.
const PERMANENT: u32 = 0;

/// Error code for a mapping that does not exist (WANIPConnection:1, section 2.4.15).
const NO_SUCH_ENTRY: &str = "714";

/// Arguments of the SOAP actions, from the service specification (WANIPConnection:1, sections
/// 2.4.16 and 2.4.18). igd-next fills in those that are listed here.
const ADD: [&str; 8] = [
    "NewRemoteHost",
    "NewExternalPort",
    "NewProtocol",
    "NewInternalPort",
    "NewInternalClient",
    "NewEnabled",
    "NewPortMappingDescription",
    "NewLeaseDuration",
];
const DELETE: [&str; 3] = ["NewRemoteHost", "NewExternalPort", "NewProtocol"];

/// [Our own HTTP](http) as the provider of igd-next.
#[derive(Clone, Copy, Debug)]
struct ServiceHttp;

impl Provider for ServiceHttp {
    async fn send_async(url: &str, action: &str, body: &str) -> Result<String, RequestError> {
        let (addr, path) =
            upnp_description::split(url).ok_or(io::Error::from(io::ErrorKind::InvalidInput))?;
        Ok(call(addr, &path, action, body).await?)
    }
}

/// Calls a SOAP action.
async fn call(addr: SocketAddr, path: &str, action: &str, body: &str) -> io::Result<String> {
    let response = http::post(addr, path, action, body).await?;
    String::from_utf8(response).map_err(|_| io::ErrorKind::InvalidData.into())
}

/// A mapping that is asked for.
#[derive(Clone, Copy, Debug)]
pub(super) struct MappingRequest {
    pub(super) transport: Transport,
    /// Where it leads.
    pub(super) local: SocketAddr,
    /// Time until it is renewed or no longer needed.
    pub(super) lease: Duration,
}

impl MappingRequest {
    /// The durations to ask for, in seconds. Routers that grant only permanent mappings refuse the first
    /// with various errors: 725 as specified, but also 402 or 501.
    fn durations(self) -> [u32; 2] {
        [u32::try_from(self.lease.as_secs()).unwrap_or(u32::MAX), PERMANENT]
    }
}

/// A mapping that the router has.
#[derive(Clone, Copy, Debug)]
pub(super) struct Mapping {
    pub(super) external_port: u16,
    /// Time for which it lasts at least.
    pub(super) lease: Duration,
}

/// A port mapping service of a router.
pub(super) struct Service {
    found: WanService,
    gateway: Gateway<ServiceHttp>,
}

impl Service {
    pub(super) fn new(found: WanService) -> Self {
        let list = |names: &[&str]| names.iter().map(ToString::to_string).collect::<Vec<_>>();
        let mut control_schema = HashMap::from([
            ("AddPortMapping".to_owned(), list(&ADD)),
            ("DeletePortMapping".to_owned(), list(&DELETE)),
        ]);
        if found.has_any_port() {
            control_schema.insert("AddAnyPortMapping".to_owned(), list(&ADD));
        }
        let gateway = Gateway {
            addr: found.addr,
            root_url: String::new(),
            control_url: found.path.clone(),
            control_schema_url: String::new(),
            control_schema,
            service_type: found.service_type.to_owned(),
            provider: ServiceHttp,
        };
        Self { found, gateway }
    }

    /// IP address of the router in the local network.
    pub(super) fn router(&self) -> IpAddr {
        self.found.addr.ip()
    }

    /// The public address that the router reports for this service; unspecified if it knows none.
    pub(super) async fn external_ip(&self) -> Result<IpAddr, MappingError> {
        match self.gateway.get_external_ip().await {
            Ok(ip) => Ok(ip),
            // IGD 2 prescribes an empty address then, which igd-next takes for an invalid response.
            Err(GetExternalIpError::RequestError(RequestError::InvalidResponse(response)))
                if has_empty_address(&response) =>
            {
                Ok(Ipv4Addr::UNSPECIFIED.into())
            }
            Err(GetExternalIpError::RequestError(error)) => Err(request_error(&error)),
            Err(GetExternalIpError::ActionNotAuthorized) => Err(MappingError::Refused),
        }
    }

    /// Whether the router is connected to the internet through this service.
    pub(super) async fn is_connected(&self) -> bool {
        self.query("GetStatusInfo", "").await.is_ok_and(|response| {
            upnp_description::element(&response, "NewConnectionStatus") == Some("Connected")
        })
    }

    /// Whether the router says that it has no mapping of this external port.
    pub(super) async fn lacks_mapping(&self, transport: Transport, port: u16) -> bool {
        self.mapping_entry(transport, port).await.is_ok_and(|response| {
            upnp_description::element(&response, "errorCode") == Some(NO_SUCH_ENTRY)
        })
    }

    /// The time that is left of the mapping of an external port, if that leads to the requested address.
    async fn own_lease(&self, request: MappingRequest, port: u16) -> Option<Duration> {
        let entry = self.mapping_entry(request.transport, port).await.ok()?;
        let field = |name| upnp_description::element(&entry, name);
        let ip = field("NewInternalClient")?.parse().ok()?;
        let internal = SocketAddr::new(ip, field("NewInternalPort")?.parse().ok()?);

        let left = match field("NewLeaseDuration")?.parse().ok()? {
            PERMANENT => Duration::MAX,
            seconds => Duration::from_secs(seconds.into()),
        };
        (internal == request.local).then_some(left)
    }

    async fn mapping_entry(&self, transport: Transport, port: u16) -> io::Result<String> {
        let protocol = protocol(transport);
        let arguments = format!(
            "<NewRemoteHost></NewRemoteHost><NewExternalPort>{port}</NewExternalPort><NewProtocol>{protocol}</NewProtocol>"
        );
        self.query("GetSpecificPortMappingEntry", &arguments).await
    }

    /// Calls an action of WANIPConnection:1 that igd-next lacks.
    async fn query(&self, action: &str, arguments: &str) -> io::Result<String> {
        let WanService { addr, path, service_type } = &self.found;
        let body = format!(
            include_str!("soap_request.xml"),
            action = action,
            arguments = arguments,
            service_type = service_type
        );
        call(*addr, path, &format!("\"{service_type}#{action}\""), body.trim_end()).await
    }

    /// Maps the first possible one of the preferred external ports, or else any.
    pub(super) async fn add(
        &self,
        request: MappingRequest,
        preferred_ports: &[u16],
    ) -> Result<Mapping, MappingError> {
        for &external_port in preferred_ports {
            if let Some(lease) = self.add_or_renew(request, external_port).await? {
                return Ok(Mapping { external_port, lease });
            }
        }
        // The node also listens on a high port then, for which a fixed external one is likelier.
        if request.local.port() < MIN_UNPRIVILEGED_PORT {
            return Err(MappingError::Refused);
        }
        Ok(Mapping { external_port: self.add_any_port(request).await?, lease: request.lease })
    }

    /// Maps an external port, and returns the lease; `None` if the router refuses.
    async fn add_or_renew(
        &self,
        request: MappingRequest,
        port: u16,
    ) -> Result<Option<Duration>, MappingError> {
        let mut result = self.add_port(request, port).await;

        // Some routers report a conflict with this node's own mapping, and renew it only by way of a removal.
        if matches!(result, Err(AddPortError::PortInUse))
            && let Some(left) = self.own_lease(request, port).await
        {
            if left >= request.lease || !self.remove(request.transport, port).await {
                return Ok(Some(left.min(request.lease)));
            }
            result = self.add_port(request, port).await;
        }

        match result {
            Ok(()) => Ok(Some(request.lease)),
            Err(AddPortError::RequestError(RequestError::IoError(error))) => Err(io_error(&error)),
            Err(_) => Ok(None),
        }
    }

    async fn add_port(&self, request: MappingRequest, port: u16) -> Result<(), AddPortError> {
        let protocol = protocol(request.transport);
        let add =
            |seconds| self.gateway.add_port(protocol, port, request.local, seconds, DESCRIPTION);
        let [limited, permanent] = request.durations();
        match add(limited).await {
            result @ (Ok(())
            | Err(
                AddPortError::PortInUse | AddPortError::RequestError(RequestError::IoError(_)),
            )) => result,
            Err(_) => add(permanent).await,
        }
    }

    async fn add_any_port(&self, request: MappingRequest) -> Result<u16, MappingError> {
        let protocol = protocol(request.transport);
        let mut failure = MappingError::Refused;
        for seconds in request.durations() {
            failure = match self
                .gateway
                .add_any_port(protocol, request.local, seconds, DESCRIPTION)
                .await
            {
                Ok(0) => MappingError::Malformed,
                Ok(port) => return Ok(port),
                Err(AddAnyPortError::RequestError(error)) => request_error(&error),
                Err(_) => MappingError::Refused,
            };
            if failure != MappingError::Refused {
                break;
            }
        }
        Err(failure)
    }

    /// Removes a mapping. Returns whether the router has done so.
    pub(super) async fn remove(&self, transport: Transport, port: u16) -> bool {
        self.gateway.remove_port(protocol(transport), port).await.is_ok()
    }
}

/// Whether this is a response to `GetExternalIPAddress` without an address.
fn has_empty_address(response: &str) -> bool {
    response.contains("GetExternalIPAddressResponse")
        && upnp_description::element(response, "NewExternalIPAddress").is_none_or(str::is_empty)
}

fn protocol(transport: Transport) -> PortMappingProtocol {
    match transport {
        Transport::Udp => PortMappingProtocol::UDP,
        Transport::Tcp => PortMappingProtocol::TCP,
    }
}

/// The reason of a failed HTTP exchange.
pub(super) fn io_error(error: &io::Error) -> MappingError {
    match error.kind() {
        io::ErrorKind::InvalidData | io::ErrorKind::FileTooLarge => MappingError::Malformed,
        _ => MappingError::Io,
    }
}

fn request_error(error: &RequestError) -> MappingError {
    match error {
        RequestError::IoError(error) => io_error(error),
        RequestError::InvalidResponse(_) | RequestError::Utf8Error(_) => MappingError::Malformed,
        _ => MappingError::Refused,
    }
}
