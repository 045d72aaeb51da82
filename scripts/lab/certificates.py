"""Certificates and a shared name that all programs of the lab trust. The lab has its own mounts."""

import os
import subprocess
import tempfile
from pathlib import Path

from network import Host, require

BUNDLE = Path("/etc/ssl/certs/ca-certificates.crt")
FOLDER = Path(tempfile.gettempdir())
NEW_CERTIFICATE = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90"

# It has the addresses of the second to fourth host of a run.
SHARED_NAME = "films.example"


def replace_file(target: Path, text: str) -> None:
    """Gives a file of the system another text for the lab."""
    require(os.getpid() == 1, "only scripts/lab.sh gives the lab its own mounts")
    replacement = FOLDER / target.name
    replacement.write_text(text)
    replacement.chmod(0o644)
    subprocess.run(["mount", "--bind", replacement, target], check=True)


def set_up() -> None:
    """Makes a certificate authority, and replaces the system's authorities and host names."""
    command = f"{NEW_CERTIFICATE} -subj /CN=lab -keyout ca.key -out ca.pem"
    subprocess.run(command.split(), cwd=FOLDER, check=True, capture_output=True)
    hosts = "127.0.0.1 localhost\n" + "".join(f"11.{number}.0.1 {SHARED_NAME}\n" for number in (2, 3, 4))

    replace_file(BUNDLE, (FOLDER / "ca.pem").read_text())
    replace_file(Path("/etc/hosts"), hosts)
    os.environ.update(SSL_CERT_FILE=str(BUNDLE), CURL_CA_BUNDLE=str(BUNDLE), RESOLV_MULTI="on", no_proxy="*")


def trust(authority: Path) -> None:
    with BUNDLE.open("a") as bundle:
        bundle.write(authority.read_text())


def https_settings(host: Host, is_shared: bool = False) -> str:
    """Makes a certificate for a host, and returns the settings of a node that uses it."""
    names = f"IP:{host.address}" + (f",DNS:{SHARED_NAME}" if is_shared else "")
    command = f"{NEW_CERTIFICATE} -subj /CN=relay -CA {FOLDER}/ca.pem -CAkey {FOLDER}/ca.key -keyout key.pem"
    host.run(*f"{command} -out cert.pem -addext subjectAltName={names} -addext basicConstraints=CA:FALSE".split())

    settings = "http.https_listen_addr = '0.0.0.0:443'\nhttp.certificate = 'cert.pem'\nhttp.key = 'key.pem'\n"
    return settings + (f"http.shared_url = 'https://{SHARED_NAME}'\n" if is_shared else "")
