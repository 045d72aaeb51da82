//! A simulated UPnP router on loopback. Like those based on libupnp, it refuses messages that name
//! another service than the one at their URL.

use super::{Calls, TIMEOUT};
use std::net::SocketAddr;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream, UdpSocket},
};

/// Behaviour of the router.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RouterBehaviour {
    Honest,
    /// Its only service is `WANPPPConnection:1`.
    PppOnly,
    /// It lists two services, and is connected through `WANPPPConnection:1`.
    PppConnected,
    /// It lists two services, and the preferred one does not answer.
    SilentService,
    /// It responds only to searches for version 2, and the first of those is lost.
    DeafToFirstSearch,
    /// The requested external port is in use.
    PortTaken,
    /// So is every port that is asked for by its number.
    AllPortsTaken,
    /// Only mappings without expiry are supported.
    Permanent,
    /// Both, and the router checks the port first.
    PortTakenThenPermanent,
    /// Both, and the router checks the lease first.
    PermanentThenPortTaken,
    /// It refuses a mapping with expiry with error 402.
    PermanentBy402,
    /// It reports a conflict when its only mapping is renewed.
    ConflictAtRenewal,
    /// It knows no public address.
    EmptyAddress,
    /// It responds to a search after more than a second.
    SlowSearch,
    Refuses,
    /// The router is behind another NAT.
    PrivateAddress,
    HugeDescription,
    EndlessDescription,
    EndlessAnswer,
    /// The response consists of nested elements, as many as fit.
    NestedAnswer,
    SilentDescription,
    /// The response refers to the description of another device.
    ForeignDescription,
    Garbage,
}

const IP_2: (&str, &str) = ("WANIPConnection:2", "/control");
const IP_1: (&str, &str) = ("WANIPConnection:1", "/ip");
const PPP: (&str, &str) = ("WANPPPConnection:1", "/ppp");

impl RouterBehaviour {
    /// Services with the paths of their control URLs.
    fn services(self) -> &'static [(&'static str, &'static str)] {
        match self {
            Self::PppOnly => &[PPP],
            Self::PppConnected | Self::SilentService => &[IP_1, PPP],
            Self::PortTakenThenPermanent | Self::PermanentThenPortTaken => &[IP_1],
            _ => &[IP_2],
        }
    }

    /// The error code for `AddPortMapping`, if any.
    fn add_error(self, port: &str, lease: &str) -> Option<u16> {
        let taken = (port == "9000").then_some(718);
        let permanent = (lease != "0").then_some(725);
        match self {
            Self::PortTaken => taken,
            Self::AllPortsTaken => Some(718),
            Self::Permanent => permanent,
            Self::PortTakenThenPermanent => taken.or(permanent),
            Self::PermanentThenPortTaken => permanent.or(taken),
            Self::PermanentBy402 => permanent.and(Some(402)),
            Self::Refuses => Some(606),
            _ => None,
        }
    }
}

fn element<'a>(text: &'a str, tag: &str) -> &'a str {
    let (_, rest) = text.split_once(&format!("<{tag}>")).unwrap_or(("", ""));
    rest.split_once('<').map_or("", |(value, _)| value)
}

fn envelope(inner: &str) -> String {
    format!(
        "<?xml version=\"1.0\"?><s:Envelope xmlns:s=\"http://schemas.xmlsoap.org/soap/envelope/\">\
         <s:Body>{inner}</s:Body></s:Envelope>"
    )
}

fn fault(code: u16) -> String {
    envelope(&format!(
        "<s:Fault><faultcode>s:Client</faultcode><faultstring>UPnPError</faultstring><detail>\
         <UPnPError xmlns=\"urn:schemas-upnp-org:control-1-0\"><errorCode>{code}</errorCode>\
         <errorDescription>no</errorDescription></UPnPError></detail></s:Fault>"
    ))
}

/// Returns the router's response to a SOAP request; `None` for HTTP status 400.
fn soap_response(behaviour: RouterBehaviour, request: &str, calls: &Calls) -> Option<String> {
    let (path, service_type) = behaviour.services().iter().find_map(|(service, path)| {
        let service_type = format!("urn:schemas-upnp-org:service:{service}");
        request.starts_with(&format!("POST {path} ")).then_some((*path, service_type))
    })?;
    let header = request.lines().find_map(|line| line.strip_prefix("SOAPAction: "))?;
    let action = header.trim_matches('"').strip_prefix(&service_type)?.strip_prefix('#')?;
    if !request.contains(&format!(":{action} xmlns:"))
        || !request.contains(&format!("=\"{service_type}\">"))
    {
        return None;
    }
    let (port, lease) = (element(request, "NewExternalPort"), element(request, "NewLeaseDuration"));
    let is_mapped = {
        let calls = calls.lock().unwrap();
        let last_change = calls.iter().rfind(|call| call.starts_with(['A', 'D']));
        last_change.is_some_and(|call| call.starts_with("AddPortMapping"))
    };
    calls.lock().unwrap().push(format!("{action} {port} {lease}").trim().to_owned());
    let ok = |inner: &str| {
        envelope(&format!("<u:{action}Response xmlns:u=\"x\">{inner}</u:{action}Response>"))
    };
    Some(match (action, behaviour) {
        ("GetStatusInfo", _) => {
            let is_connected = path == PPP.1;
            let status = if is_connected { "Connected" } else { "Disconnected" };
            ok(&format!("<NewConnectionStatus>{status}</NewConnectionStatus>"))
        }
        ("GetExternalIPAddress", RouterBehaviour::PrivateAddress) => {
            ok("<NewExternalIPAddress>192.168.0.2</NewExternalIPAddress>")
        }
        ("GetExternalIPAddress", RouterBehaviour::EmptyAddress) => ok("<NewExternalIPAddress/>"),
        ("AddPortMapping", RouterBehaviour::ConflictAtRenewal) if is_mapped => fault(718),
        ("GetSpecificPortMappingEntry", _) => {
            let client = if behaviour == RouterBehaviour::ConflictAtRenewal { 1 } else { 77 };
            ok(&format!(
                "<NewInternalPort>9000</NewInternalPort><NewInternalClient>127.0.0.{client}</NewInternalClient>\
                 <NewLeaseDuration>1800</NewLeaseDuration>"
            ))
        }
        ("GetExternalIPAddress", RouterBehaviour::NestedAnswer) => "<a>".repeat(21_000),
        ("GetExternalIPAddress", _) => ok("<NewExternalIPAddress>8.8.8.8</NewExternalIPAddress>"),
        // The uplink of this service is not in use.
        ("AddPortMapping", RouterBehaviour::PppConnected) if path != PPP.1 => fault(501),
        ("AddPortMapping", _) => behaviour.add_error(port, lease).map_or_else(|| ok(""), fault),
        ("AddAnyPortMapping", RouterBehaviour::Refuses) => fault(606),
        ("AddAnyPortMapping", _) => ok("<NewReservedPort>4321</NewReservedPort>"),
        _ => ok(""),
    })
}

fn description(behaviour: RouterBehaviour) -> String {
    let service = |(service, path): &(&str, &str)| {
        format!(
            "<service><serviceType>urn:schemas-upnp-org:service:{service}</serviceType>\
             <SCPDURL>/scpd</SCPDURL><controlURL>{path}</controlURL></service>"
        )
    };
    let services: String = behaviour.services().iter().map(service).collect();
    format!("<root><device><serviceList>{services}</serviceList></device></root>")
}

/// Starts a UPnP router on loopback. Returns its search address and its request log.
pub(super) async fn upnp(behaviour: RouterBehaviour) -> (SocketAddr, Calls) {
    upnp_at(behaviour, ([127, 0, 0, 1], 0).into()).await
}

/// Like [`upnp`], with the address for searches.
pub(super) async fn upnp_at(behaviour: RouterBehaviour, addr: SocketAddr) -> (SocketAddr, Calls) {
    let calls = Calls::default();
    let http = TcpListener::bind((addr.ip(), 0)).await.unwrap();
    let search = UdpSocket::bind(addr).await.unwrap();
    let (search_addr, http_addr) = (search.local_addr().unwrap(), http.local_addr().unwrap());
    tokio::spawn(async move {
        let (mut buffer, mut searches) = ([0; 2048], 0);
        while let Ok((length, from)) = search.recv_from(&mut buffer).await {
            let request = std::str::from_utf8(&buffer[..length]).unwrap();
            assert!(request.starts_with("M-SEARCH * HTTP/1.1\r\n"));
            if behaviour == RouterBehaviour::DeafToFirstSearch {
                searches += usize::from(request.contains("InternetGatewayDevice:2\r\n"));
                if searches < 2 || !request.contains("InternetGatewayDevice:2\r\n") {
                    continue;
                }
            }
            if behaviour == RouterBehaviour::SlowSearch {
                tokio::time::sleep(std::time::Duration::from_millis(1100)).await;
            }
            let location = match behaviour {
                RouterBehaviour::ForeignDescription => "http://127.0.0.2:1/root.xml".to_owned(),
                _ => format!("http://{http_addr}/root.xml"),
            };
            let response = match behaviour {
                RouterBehaviour::Garbage => "\0\0\0".to_owned(),
                _ => format!("HTTP/1.1 200 OK\r\nLOCATION: {location}\r\n\r\n"),
            };
            let _ = search.send_to(response.as_bytes(), from).await;
        }
    });
    let log = calls.clone();
    tokio::spawn(async move {
        while let Ok((stream, _)) = http.accept().await {
            tokio::spawn(serve(behaviour, stream, log.clone()));
        }
    });
    (search_addr, calls)
}

/// Reads a request, which is complete when its body is.
async fn read_request(stream: &mut TcpStream) -> Option<String> {
    let (mut request, mut buffer) = (Vec::new(), [0; 4096]);
    loop {
        let read = stream.read(&mut buffer).await.unwrap_or_default();
        request.extend_from_slice(&buffer[..read]);
        let text = String::from_utf8_lossy(&request).into_owned();
        if let Some((head, body)) = text.split_once("\r\n\r\n") {
            let length = head.lines().find_map(|line| line.strip_prefix("Content-Length: "));
            if read == 0 || body.len() >= length.map_or(0, |length| length.parse().unwrap()) {
                return Some(text);
            }
        } else if read == 0 {
            return None;
        }
    }
}

async fn serve(behaviour: RouterBehaviour, mut stream: TcpStream, calls: Calls) {
    let Some(text) = read_request(&mut stream).await else { return };
    let get = text.starts_with("GET ");
    match behaviour {
        RouterBehaviour::SilentDescription if get => {
            tokio::time::sleep(TIMEOUT).await;
            return;
        }
        RouterBehaviour::SilentService if text.starts_with(&format!("POST {} ", IP_1.1)) => {
            tokio::time::sleep(TIMEOUT).await;
            return;
        }
        RouterBehaviour::EndlessDescription | RouterBehaviour::EndlessAnswer
            if get == (behaviour == RouterBehaviour::EndlessDescription) =>
        {
            let _ = stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await;
            while stream.write_all(&[b'<'; 4096]).await.is_ok() {}
            return;
        }
        RouterBehaviour::HugeDescription if get => {
            let head = "HTTP/1.1 200 OK\r\nContent-Length: 999999999\r\n\r\n";
            let _ = stream.write_all(head.as_bytes()).await;
            while stream.write_all(&[b'<'; 4096]).await.is_ok() {}
            return;
        }
        _ => {}
    }
    let body =
        if get { Some(description(behaviour)) } else { soap_response(behaviour, &text, &calls) };
    let (status, body) = body.map_or(("400 Bad Request", String::new()), |body| ("200 OK", body));
    let length = body.len();
    let head = format!("HTTP/1.1 {status}\r\nContent-Length: {length}\r\n\r\n");
    let _ = stream.write_all((head + &body).as_bytes()).await;
}
