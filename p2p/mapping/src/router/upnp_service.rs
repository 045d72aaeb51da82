//! A port mapping service of a UPnP router. The crate igd-next encodes and decodes SOAP, over our
//! own size-limited HTTP.
//!
//! igd-next names the service `WANIPConnection:1` in all messages, and many routers refuse a
//! message that names another service than the one at its URL. So the URL that igd-next gets ends
//! with the right name as its fragment, and [`ServiceHttp`] writes it into the message.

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
    net::{IpAddr, SocketAddr},
};

/// Description of the mapping on the router.
const DESCRIPTION: &str = "nsn-node";

/// The service that igd-next names in its messages.
const IGD_NEXT_SERVICE: &str = "urn:schemas-upnp-org:service:WANIPConnection:1";

/// Error code for a mapping that does not exist (WANIPConnection:1, section 2.4.15).
const NO_SUCH_ENTRY: &str = "714";

/// Maximum number of tags in a SOAP response, which normally has about 20. igd-next parses nested
/// elements recursively, so 64 KiB of them would overflow the stack and abort the process.
const MAX_TAGS: usize = 128;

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

/// Size-limited HTTP provider for igd-next, which names the service from the URL's fragment.
#[derive(Clone, Copy, Debug)]
struct ServiceHttp;

impl Provider for ServiceHttp {
    async fn send_async(url: &str, action: &str, body: &str) -> Result<String, RequestError> {
        let request = url
            .rsplit_once('#')
            .and_then(|(url, service)| Some((upnp_description::split(url)?, service)));
        let Some(((addr, path), service)) = request else {
            return Err(io::Error::from(io::ErrorKind::InvalidInput).into());
        };
        let name_service = |text: &str| text.replace(IGD_NEXT_SERVICE, service);
        Ok(call(addr, &path, &name_service(action), &name_service(body)).await?)
    }
}

/// Calls a SOAP action. Returns a response that is safe to parse.
async fn call(addr: SocketAddr, path: &str, action: &str, body: &str) -> io::Result<String> {
    let response = String::from_utf8(http::post(addr, path, action, body).await?);
    response
        .ok()
        .filter(|response| is_safe_to_parse(response))
        .ok_or_else(|| io::ErrorKind::InvalidData.into())
}

/// Whether a response is safe to parse. SOAP forbids document type declarations (SOAP 1.1, section
/// 3), whose entities could expand to more tags.
fn is_safe_to_parse(response: &str) -> bool {
    response.matches('<').count() <= MAX_TAGS && !response.contains("<!DOCTYPE")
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
            control_url: format!("{}#{}", found.path, found.service_type),
            control_schema_url: String::new(),
            control_schema,
            provider: ServiceHttp,
        };
        Self { found, gateway }
    }

    /// IP address of the router in the local network.
    pub(super) fn router(&self) -> IpAddr {
        self.found.addr.ip()
    }

    /// The public address that the router reports for this service.
    pub(super) async fn external_ip(&self) -> Result<IpAddr, MappingError> {
        self.gateway.get_external_ip().await.map_err(|error| match error {
            GetExternalIpError::RequestError(error) => request_error(&error),
            GetExternalIpError::ActionNotAuthorized => MappingError::Refused,
        })
    }

    /// Whether the router is connected to the internet through this service.
    pub(super) async fn is_connected(&self) -> bool {
        self.query("GetStatusInfo", "").await.is_ok_and(|response| {
            upnp_description::element(&response, "NewConnectionStatus") == Some("Connected")
        })
    }

    /// Whether the router says that it has no mapping of this external port.
    pub(super) async fn lacks_mapping(&self, transport: Transport, port: u16) -> bool {
        let protocol = protocol(transport);
        let arguments = format!(
            "<NewRemoteHost></NewRemoteHost><NewExternalPort>{port}</NewExternalPort><NewProtocol>{protocol}</NewProtocol>"
        );
        self.query("GetSpecificPortMappingEntry", &arguments).await.is_ok_and(|response| {
            upnp_description::element(&response, "errorCode") == Some(NO_SUCH_ENTRY)
        })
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

    /// Maps the first possible one of the preferred external ports, or else any. Returns the mapped port.
    pub(super) async fn add(
        &self,
        transport: Transport,
        preferred_ports: &[u16],
        local: SocketAddr,
        seconds: u32,
    ) -> Result<u16, MappingError> {
        let protocol = protocol(transport);
        // A router that supports only permanent mappings may say so before or after it says that
        // the port is in use. 0 means permanent.
        'lease: for seconds in [seconds, 0] {
            for &port in preferred_ports {
                match self.gateway.add_port(protocol, port, local, seconds, DESCRIPTION).await {
                    Ok(()) => return Ok(port),
                    Err(AddPortError::OnlyPermanentLeasesSupported) if seconds != 0 => {
                        continue 'lease;
                    }
                    Err(AddPortError::RequestError(error @ RequestError::IoError(_))) => {
                        return Err(request_error(&error));
                    }
                    Err(_) => {}
                }
            }
            // The node also listens on a high port then, for which a fixed external one is likelier.
            if local.port() < MIN_UNPRIVILEGED_PORT {
                break;
            }
            match self.gateway.add_any_port(protocol, local, seconds, DESCRIPTION).await {
                Ok(0) => return Err(MappingError::Malformed),
                Ok(port) => return Ok(port),
                Err(error) if seconds != 0 && needs_permanent_lease(&error) => {}
                Err(AddAnyPortError::RequestError(error)) => return Err(request_error(&error)),
                Err(_) => return Err(MappingError::Refused),
            }
        }
        Err(MappingError::Refused)
    }

    /// Removes a mapping. Returns whether the router has done so.
    pub(super) async fn remove(&self, transport: Transport, port: u16) -> bool {
        self.gateway.remove_port(protocol(transport), port).await.is_ok()
    }
}

fn needs_permanent_lease(error: &AddAnyPortError) -> bool {
    matches!(
        error,
        AddAnyPortError::OnlyPermanentLeasesSupported
            | AddAnyPortError::RequestError(RequestError::ErrorCode(725, _))
    )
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deeply_nested_responses_are_not_parsed() {
        assert!(is_safe_to_parse("<s:Envelope><!-- hello --><s:Body/></s:Envelope>"));
        assert!(is_safe_to_parse(&"<a>".repeat(MAX_TAGS)));
        assert!(!is_safe_to_parse(&"<a>".repeat(MAX_TAGS + 1)));
        assert!(!is_safe_to_parse("<!DOCTYPE a [<!ENTITY b '&c;&c;'>]><a>&b;</a>"));
    }
}
