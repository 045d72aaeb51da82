"""A UPnP router with the faults of some that are sold. It maps ports in the NAT of a site, as miniupnpd would."""

import re
import select
import threading
import time
from dataclasses import dataclass
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from nat.internet import Site

SERVICE = "urn:schemas-upnp-org:service:WANIPConnection:1"
HTTP_PORT = 5000
SEARCH_PORT = 1900

# Error codes of UPnP.
INVALID_ARGUMENTS = 402
NO_SUCH_ENTRY = 714
CONFLICT = 718

DESCRIPTION = (
    f"<root><device><serviceList><service><serviceType>{SERVICE}</serviceType>"
    "<controlURL>/control</controlURL></service></serviceList></device></root>"
)
ENVELOPE = '<s:Envelope xmlns:s="http://schemas.xmlsoap.org/soap/envelope/"><s:Body>{}</s:Body></s:Envelope>'
FAULT = (
    "<s:Fault><detail><UPnPError><errorCode>{}</errorCode><errorDescription>Refused</errorDescription>"
    "</UPnPError></detail></s:Fault>"
)
RULES = """
    add map inet lab upnp { type inet_proto . inet_service : ipv4_addr . inet_service; }
    add rule inet lab prerouting_miniupnpd iifname wan dnat ip to meta l4proto . th dport map @upnp
"""


@dataclass(frozen=True)
class Faults:
    # It refuses a mapping with expiry, with error 402.
    is_permanent_only: bool = False
    # It refuses to renew a mapping, with error 718.
    refuses_renewal: bool = False
    hides_address: bool = False
    # Seconds before it responds to a search.
    search_delay: float = 0


@dataclass(frozen=True)
class Mapping:
    client: str
    port: int
    # By the monotonic clock; None if it is permanent.
    ends: float | None


class Refusal(Exception):
    """Its argument is the error code."""


class UpnpRouter:
    """Runs until its lab ends."""

    def __init__(self, site: Site, faults: Faults) -> None:
        self.site = site
        self.faults = faults
        # By protocol and external port.
        self.mappings: dict[tuple[str, int], Mapping] = {}
        # The external port of each mapping that was granted, and the number of those that have expired.
        self.granted: list[int] = []
        self.expired = 0
        self.lock = threading.Lock()
        self.nft(RULES)

        with site.edge.entered():
            server = ThreadingHTTPServer(
                (self.site.home_router, HTTP_PORT), partial(Handler, self), bind_and_activate=False
            )
        # `server_bind` would look up the address's name.
        server.socket.bind(server.server_address)
        server.socket.listen(64)
        self.searches = site.edge.udp(self.site.home_router, SEARCH_PORT)
        self.has_ended = threading.Event()
        for work in (server.serve_forever, self.respond_and_expire):
            thread = threading.Thread(target=work)
            thread.start()
            site.cleanup.callback(thread.join)
        site.cleanup.callback(server.shutdown)
        site.cleanup.callback(self.has_ended.set)

    def nft(self, rules: str) -> None:
        self.site.edge.run("nft", rules)

    def respond_and_expire(self) -> None:
        response = f"HTTP/1.1 200 OK\r\nLOCATION: http://{self.site.home_router}:{HTTP_PORT}/\r\n\r\n".encode()
        while not self.has_ended.is_set():
            if select.select([self.searches], [], [], 0.5)[0]:
                client = self.searches.recvfrom(2048)[1]
                threading.Timer(self.faults.search_delay, self.searches.sendto, (response, client)).start()
            with self.lock:
                for key in [key for key, it in self.mappings.items() if it.ends and it.ends < time.monotonic()]:
                    self.expired += 1
                    self.remove(key)

    def remove(self, key: tuple[str, int]) -> None:
        del self.mappings[key]
        self.nft(f"delete element inet lab upnp {{ {key[0]} . {key[1]} }}")

    def add(self, key: tuple[str, int], arguments: dict[str, str]) -> None:
        seconds = int(arguments["LeaseDuration"])
        if seconds and self.faults.is_permanent_only:
            raise Refusal(INVALID_ARGUMENTS)
        if key in self.mappings and self.faults.refuses_renewal:
            raise Refusal(CONFLICT)

        ends = time.monotonic() + seconds if seconds else None
        mapping = Mapping(arguments["InternalClient"], int(arguments["InternalPort"]), ends)
        self.nft(f"add element inet lab upnp {{ {key[0]} . {key[1]} : {mapping.client} . {mapping.port} }}")
        self.mappings[key] = mapping
        self.granted.append(key[1])

    def call(self, action: str, arguments: dict[str, str]) -> dict[str, object]:
        """The results of an action. Their names, like those of the arguments, lack `New`."""
        if action == "GetExternalIPAddress":
            return {"ExternalIPAddress": "" if self.faults.hides_address else self.site.address}

        key = (arguments["Protocol"].lower(), int(arguments["ExternalPort"]))
        if action == "AddPortMapping":
            self.add(key, arguments)
            return {}
        if key not in self.mappings:
            raise Refusal(NO_SUCH_ENTRY)
        if action == "DeletePortMapping":
            self.remove(key)
            return {}

        mapping = self.mappings[key]
        left = max(1, round(mapping.ends - time.monotonic())) if mapping.ends else 0
        return {"InternalPort": mapping.port, "InternalClient": mapping.client, "LeaseDuration": left}


class Handler(BaseHTTPRequestHandler):
    def __init__(self, router: UpnpRouter, *arguments: Any) -> None:
        self.router = router
        super().__init__(*arguments)

    def do_GET(self) -> None:
        self.respond(200, DESCRIPTION)

    def do_POST(self) -> None:
        # Like some routers, it knows this header only in the spelling of the SOAP specification.
        action = dict(self.headers.items())["SOAPAction"].strip('"').partition("#")[2]
        body = self.rfile.read(int(self.headers["Content-Length"])).decode()
        try:
            with self.router.lock:
                results = self.router.call(action, dict(re.findall(r"<New(\w+)>([^<]*)<", body)))
        except Refusal as refusal:
            return self.respond(500, ENVELOPE.format(FAULT.format(refusal)))

        fields = "".join(f"<New{name}>{value}</New{name}>" for name, value in results.items())
        self.respond(200, ENVELOPE.format(f'<u:{action}Response xmlns:u="{SERVICE}">{fields}</u:{action}Response>'))

    def respond(self, status: int, body: str) -> None:
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())

    def log_message(self, *_: object) -> None:
        """Logs nothing."""
