#!/usr/bin/env python3
"""Founds a network in the current folder, and prints its facts as JSON. A part of record.py.

  unshare --net founding.py PROGRAM

The node has the default ports, so it needs a network namespace of its own.
"""

import json
import os
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

HOST = "10.9.0.1"
NETWORK = (
    "ip link set lo up; ip link add eth0 type veth peer name eth1; ip link set eth1 up;"
    f" ip address add {HOST}/24 dev eth0; ip link set eth0 up"
)
CERTIFICATE = (
    "openssl req -x509 -newkey rsa:2048 -nodes -days 36500 -subj /CN=node -keyout key.pem -out cert.pem"
    f" -addext subjectAltName=IP:{HOST} -addext basicConstraints=CA:FALSE"
)
# Root is //Alice.
FOUND = (
    "./nsn-node network found club --root 5GrwvaEF5zXb26Fz9rcQpDWS57CtERHpNehXCPcNoHGKutQY --dir nsn --local"
    f" --host {HOST} --region eu --relay --certificate cert.pem --certificate-key key.pem --key-file one.key"
)
INVITE = "./nsn-node network invite two --key-file root.key"


def shell(script):
    return subprocess.run(["sh", "-ec", script], check=True, stdout=subprocess.PIPE, text=True).stdout


def call(method, *params):
    request = json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": params})
    return json.loads(shell(f"curl -sS --json '{request}' http://127.0.0.1:9944"))["result"]


def found():
    shell(FOUND)
    token = shell(INVITE)
    head = call("chain_getFinalizedHead")
    return {
        "home": os.getcwd(),
        "network": NETWORK,
        "found": FOUND,
        "invite": INVITE,
        "token": token,
        "peer_id": call("system_localPeerId"),
        "finalized": {"number": int(call("chain_getHeader", head)["number"], 16), "hash": head},
    }


def stop():
    pid = int(Path("nsn/node.pid").read_text())
    os.kill(pid, signal.SIGTERM)
    while Path(f"/proc/{pid}/cwd").exists():
        time.sleep(0.1)


def main():
    # A copy, since the script `start` names the program's path.
    shutil.copy(sys.argv[1], "nsn-node")
    shell(f"{NETWORK}; {CERTIFICATE}; echo //Alice >root.key; echo //Bob >one.key")
    os.environ["SSL_CERT_FILE"] = os.path.abspath("cert.pem")

    try:
        print(json.dumps(found()))
    finally:
        stop()

    os.remove("nsn-node")
    os.rename("nsn/node.log", "../f.log")


if __name__ == "__main__":
    main()
