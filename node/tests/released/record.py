#!/usr/bin/env python3
"""Records what a released program stores and answers.

  node/tests/released/record.py PROGRAM COMMIT

Runs PROGRAM, the `nsn-node` of that commit, as two nodes on loopback, and writes settings.toml, facts.json and
data.tar.xz into the folder COMMIT beside this script. Takes up to eight minutes, since a validator audits the
other node first. Needs ffmpeg, bubblewrap, curl and openssl, and root for the network namespace of founding.py.
"""

import atexit
import hashlib
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

# Maximum seconds for any step. An audit window of the dev chain takes 5 minutes.
LIMIT = 900
ROLES = {"v": "--alice --validator --super-node --relay --region=eu", "r": "--relay --super-node --region=eu"}
# The first of five ports: chain, JSON-RPC, metrics, overlay and shards.
PORTS = {"v": 25100, "r": 25110}
RTMP = "127.0.0.1:25120"
# Paths below the id of a film file. Each has only some of them.
PARTS = ["", ".m3u8", "/poster.jpg", "/subtitles.en.vtt", "/quality.2.m3u8"]
BANNED = ["12D3KooWEyoppNCUx8Yx66oV9fJnriXwCcXwDDUA2kj6vnc6iDEp", "203.0.113.7"]
CLIP = "-c:v libx264 -b:v 60k -g 50 -keyint_min 50 -sc_threshold 0 -pix_fmt yuv420p -movflags +faststart"
# Files to publish, and the options of ffmpeg that make them. The tone takes more than one shard.
FILMS = {
    "film.mp4": f"-f lavfi -i testsrc2=size=320x180:rate=25 -t 4 {CLIP}",
    "small.mp4": f"-f lavfi -i testsrc2=size=160x90:rate=25 -t 4 {CLIP}",
    "talk.mp4": f"-f lavfi -i smptebars=size=160x90:rate=25 -t 4 {CLIP}",
    "linked.mp4": f"-f lavfi -i rgbtestsrc=size=160x90:rate=25 -t 1 {CLIP}",
    "uploaded.mp4": f"-f lavfi -i yuvtestsrc=size=160x90:rate=25 -t 1 {CLIP}",
    "killed.mp4": f"-f lavfi -i smptebars=size=320x180:rate=25 -t 4 {CLIP}",
    "finished.mkv": "-f lavfi -i smptebars=size=854x480:rate=10 -t 1 -c:v mpeg4",
    "withdrawn.mp4": f"-f lavfi -i pal75bars=size=160x90:rate=25 -t 1 {CLIP}",
    "removed.wav": "-f lavfi -i sine=frequency=882:sample_rate=44100 -t 0.1",
    "spared.wav": "-f lavfi -i sine=frequency=882:sample_rate=44100 -t 0.2",
    "retired.wav": "-f lavfi -i sine=frequency=882:sample_rate=44100 -t 0.3",
    "tone.wav": "-f lavfi -i sine=frequency=441:sample_rate=44100 -t 13",
    "denied.wav": "-f lavfi -i sine=frequency=441:sample_rate=44100 -t 1",
}
SUBTITLES = "1\n00:00:00,000 --> 00:00:02,000\nThese are colour bars.\n"
# Settings of the node `v`.
SETTINGS = 'http.upload.room = "1GiB"'
# An upload of which the node gets only the first part.
UNFINISHED = {"sent": "sent to the released program, ", "rest": "and to a later one"}
# The members of the group that becomes root, its referee, and the payment that waits for a second member.
MEMBERS = ("Alice", "Bob", "Charlie")
REFEREE = "Eve"
PAYEE = "Dave"
PAYMENT_UNITS = 500
# Exit status of a command that needs another member of root.
WAITING = 4


class Node:
    def __init__(self, program, folder, name, options):
        chain, rpc, metrics, overlay, shards = (PORTS[name] + n for n in range(5))
        self.program, self.url, self.log = program, f"http://127.0.0.1:{rpc}", f"{folder}/{name}.log"
        listen = (
            f"--listen-addr=/ip4/127.0.0.1/tcp/{chain} --rpc-port={rpc} --prometheus-port={metrics}"
            f" --overlay-listen-addr=/ip4/127.0.0.1/udp/{overlay}/quic-v1"
            f" --overlay-listen-addr=/ip4/127.0.0.1/tcp/{overlay} --shard-listen-addr=127.0.0.1:{shards}"
            " --no-mdns --no-telemetry --unsafe-force-node-key-generation --rpc-methods=unsafe"
        )
        command = [program, "--chain=dev", f"--base-path={folder}/{name}", *ROLES[name].split(), *listen.split()]
        with open(self.log, "w", encoding="utf-8") as log:
            self.process = subprocess.Popen(command + options, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        atexit.register(self.process.kill)
        self.shards = self.until("relay_v1_status", [], lambda status: status["listen_addrs"])["listen_addrs"][0]

    def call(self, method, *params):
        request = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
        headers = {"Content-Type": "application/json"}
        request = urllib.request.Request(self.url, json.dumps(request).encode(), headers)
        with urllib.request.urlopen(request) as answer:
            answer = json.load(answer)
        if "error" in answer:
            raise OSError(f"{method}: {answer['error']}")
        return answer["result"]

    def until(self, method, params, is_good):
        """Repeats a call until its answer is good, and returns that."""
        end, last = time.monotonic() + LIMIT, None
        while time.monotonic() < end and self.process.poll() is None:
            try:
                last = self.call(method, *params)
                if is_good(last):
                    return last
            except (OSError, TypeError) as error:  # no answer, or null in place of an object
                last = error
            time.sleep(0.5)
        sys.exit(f"error: {method} did not get ready: {last}; see {self.log}")

    def run(self, *args, status=0):
        """Runs a command on this node, and returns its output. It must end with this exit status."""
        print("nsn-node", *args, file=sys.stderr)
        done = subprocess.run([self.program, *args, "--rpc-url", self.url], stdout=subprocess.PIPE, text=True)
        if done.returncode != status:
            sys.exit(f"error: the command has ended with status {done.returncode}; see {self.log}")
        return done.stdout

    def stop(self):
        self.process.terminate()
        if self.process.wait() != 0:
            sys.exit(f"error: a node failed; see {self.log}")


def addresses(node):
    """Options by which another node finds this one."""
    peer = node.call("system_localPeerId")
    blocks = [address for address in node.call("system_localListenAddresses") if peer in address]
    status = node.until("p2p_v1_status", [], lambda status: status["listen_addrs"])
    overlay = [re.sub("/p2p/.*", "", address) + f"/p2p/{status['peer_id']}" for address in status["listen_addrs"]]
    return [f"--bootnodes={address}" for address in blocks] + [f"--overlay-bootnodes={address}" for address in overlay]


def stream(node, folder, film, end, *options):
    """Sends a film as a live stream from the folder `s`, and ends the sender with the signal `end`."""
    command = [node.program, "live", "--account", f"{folder}/Dave", "--name", "Released", "--listen", RTMP, *options]
    os.makedirs(f"{folder}/s", exist_ok=True)
    sender = subprocess.Popen([*command, "--rpc-url", node.url], cwd=f"{folder}/s", stderr=subprocess.PIPE, text=True)
    if not any("waiting for the encoder" in line for line in sender.stderr):
        sys.exit("error: nsn-node live has failed")
    subprocess.run(f"ffmpeg -loglevel error -re -i {film} -c copy -f flv rtmp://{RTMP}/live".split(), check=True)
    time.sleep(2)
    sender.send_signal(end)
    sender.communicate()


def hashes(node, contents):
    """BLAKE2b-256 of what a node serves of these contents over HTTP, by path."""
    found = {}
    site = node.call("relay_v1_status")["http"]["http"]
    for path in (f"/v1/content/{content['content_id']}{part}" for content in contents for part in PARTS):
        got = subprocess.run(["curl", "-sfL", site + path], stdout=subprocess.PIPE)
        if got.returncode == 0:
            found[path] = hashlib.blake2b(got.stdout, digest_size=32).hexdigest()
    return found


def curl(*args):
    return subprocess.run(["curl", "-fsS", *args], check=True, stdout=subprocess.PIPE, text=True).stdout


def begin_upload(site, token):
    """Sends the first part of `UNFINISHED` by tus, and returns the path of the upload."""
    tus = ["--oauth2-bearer", token, "-Htus-resumable: 1.0.0"]
    length = sum(map(len, UNFINISHED.values()))
    created = curl(*tus, "-i", "-XPOST", f"-Hupload-length: {length}", f"{site}/v1/uploads")
    path = "/v1/" + re.search(r"^location: (\S+)", created, re.M)[1]

    kind = "-Hcontent-type: application/offset+octet-stream"
    curl(*tus, "-XPATCH", "-Hupload-offset: 0", kind, "--data-raw", UNFINISHED["sent"], site + path)
    return path


def site_of(node: Node) -> str:
    return "http://" + node.call("relay_v1_status")["http"]["http"]


def finish_uploads(node: Node, folder: str) -> dict:
    """Lets the upload worker finish two films, removes one of them after the worker has stopped, and returns their facts."""
    options = ["--convert", "--copies=2", "--json", f"--key-file={folder}/Ferdie", f"--folder={folder}/worker"]
    process = subprocess.Popen([node.program, "upload", "work", *options, "--rpc", node.url], stdout=subprocess.PIPE, text=True)
    atexit.register(process.kill)
    if not any(json.loads(line)["event"] == "started" for line in process.stdout):
        sys.exit("error: the upload worker has failed")

    uploads = f"{site_of(node)}/v1/uploads"
    bearer = ["--oauth2-bearer", node.run("upload", "invite", "club", "--days=36500").strip().split("#")[1]]
    url = curl(*bearer, "-T", f"{folder}/finished.mkv", f"{uploads}/finished.mkv?register=yes").split()[-2]
    account, name = url.split("/")[-2:]
    curl(*bearer, "-T", f"{folder}/talk.srt", f"{uploads}/links/{name}/subtitles.en")
    withdrawn = curl(*bearer, "-T", f"{folder}/withdrawn.mp4", f"{uploads}/withdrawn.mp4?register=yes").split()[-1]

    def are_finished(invitations: list) -> bool:
        publications = [link["publication"] for link in invitations[0]["links"]]
        return all(each["state"] == "done" and each["is_described"] for each in publications)

    node.until("upload_v1_list", [], are_finished)
    process.terminate()
    process.communicate()
    curl(*bearer, "-XDELETE", f"{uploads}/films/{withdrawn}")

    worker = {"account": account, "converts": True, "takes_all": False}
    attachments = node.call("upload_v1_list")[0]["links"][0]["attachments"]
    tasks = node.call("upload_v1_tasks", worker)
    return {
        "worker": worker,
        "tasks": tasks,
        "finished": name,
        "attachments": {each: node.call("upload_v1_attachment", name, each) for each in attachments},
        "removed": [withdrawn, *(film["content_id"] for film in tasks["retirements"])],
    }


def change_catalogue(node: Node, folder: str) -> dict:
    """Finishes uploads, removes a film, and bars the copy of a film that it spares. Returns their facts."""

    def publish(name: str, *options: str) -> str:
        return json.loads(node.run("content", "publish", f"{folder}/{name}", "--json", *options))["content_id"]

    facts = finish_uploads(node, folder)
    removed = publish("removed.wav")
    node.run("content", "remove", removed)
    facts["removed"].append(removed)

    barred = publish("spared.wav", "--copies=2", f"--key-file={folder}/Bob")
    spared = publish("spared.wav", "--copies=2", f"--key-file={folder}/Dave", "--own-id")
    node.run("content", "take-down", barred, "--spare", spared, f"--key-file={folder}/Alice")
    return facts | {"barred": barred, "spared": spared, "removals": json.loads(curl(f"{site_of(node)}/v1/removals"))}


def by_publisher(node: Node, registered: list) -> dict:
    """The films of each publisher in the node's index, without the copies, which a node counts anew."""
    accounts = sorted({content["publisher"] for content in registered})
    pages = {account: node.call("content_v1_byPublisher", account)["contents"] for account in accounts}
    return {account: [{key: film[key] for key in registered[0]} for film in films] for account, films in pages.items()}


def share(node, folder, finished):
    """Makes links, private films, invitations and uploads, and returns their facts, with those of the link `finished`."""
    site = site_of(node)
    publish = ["content", "publish", f"{folder}/linked.mp4", "--title=Grüße", "--description=Two\nlines", "--json"]
    paid = ["--copies=2", "--key-file", f"{folder}/Dave"]
    ways = (["--link=talk", *paid], ["--private", *paid], ["--private"])
    urls = [json.loads(node.run(*publish, *options))["link"] for options in ways]
    urls.append(f"{site}/film/{finished}")

    tokens = {}
    for name, film in (("lectures", "uploaded.mp4"), ("revoked", "small.mp4")):
        tokens[name] = node.run("upload", "invite", name, "--days=36500").strip().split("#")[1]
        target = f"{site}/v1/uploads/{film}?title=Uploaded&description=By+curl"
        urls.append(curl("--oauth2-bearer", tokens[name], "-T", f"{folder}/{film}", target).split()[-2])
    node.run("upload", "revoke", "revoked")
    invitations = node.call("upload_v1_list")
    if not any(invitation["changes"] for invitation in invitations):
        sys.exit("error: no invitation has counted a paid change")

    films = {}
    for number, url in enumerate(urls):
        node.run("content", "get", url, "-o", f"{folder}/shared{number}")
        with open(f"{folder}/shared{number}", "rb") as file:
            films[url.removeprefix(site)] = hashlib.blake2b(file.read(), digest_size=32).hexdigest()
    names = [link[1] for path in films if (link := re.match(r"/\w+/([^/]+/[^#]+)", path))]
    return {
        "films": films,
        "links": {name: node.call("content_v1_link", name) for name in names},
        "token": tokens["lectures"],
        "revoked_token": tokens["revoked"],
        "unfinished": UNFINISHED | {"path": begin_upload(site, tokens["lectures"])},
        "invitations": invitations,
    }


def retire_pinned_film(origin: Node, relay: Node, folder: str) -> dict:
    """Pins a film at the relay, and ends its registration while the super-node still publishes it. Returns its facts."""
    publish = ["content", "publish", f"{folder}/retired.wav", "--json"]
    film = json.loads(origin.run(*publish))["content_id"]
    relay.until("content_v1_findProviders", [film], bool)
    relay.run("relay", "pin", film)
    origin.run(*publish, "--copies=2", "--register", f"{folder}/Bob")
    origin.run("content", "retire", film, f"--key-file={folder}/Bob")

    relay.until("content_v1_registration", [film], lambda registration: registration["state"] == "retired")
    publishers = Path(folder, "r/publishers.json")
    relay.until("system_health", [], lambda _: publishers.exists() and film in publishers.read_text(encoding="utf-8"))
    shards = json.loads(relay.run("content", "show", film, "--json"))["shards"]
    return {"content_id": film, "pinned": [film, *(shard["id"] for shard in shards)]}


def share_root(node: Node, folder: str) -> dict:
    """Appoints a referee, makes a group root, and proposes a payment. Returns their facts."""

    def address(name: str) -> str:
        return subprocess.check_output([node.program, "key", "address", f"{folder}/{name}"], text=True).strip()

    def sign(name: str, *args: str, status: int = 0) -> None:
        node.run("root", *args, f"--key-file={folder}/{name}", status=status)

    root, proposer, _ = MEMBERS
    hand_over = ["hand-over", *map(address, MEMBERS)]
    sign(root, "referee", address(REFEREE))
    sign(proposer, *hand_over, status=WAITING)
    sign(root, *hand_over)
    sign(proposer, "send", address(PAYEE), str(PAYMENT_UNITS), status=WAITING)
    return {"shown": json.loads(node.run("root", "show", "--json")), "payee": address(PAYEE), "units": PAYMENT_UNITS}


def found(program, folder):
    """Founds a network in the folder `f`, and returns its facts."""
    os.mkdir(f"{folder}/f")
    command = ["unshare", "--net", f"{os.path.dirname(os.path.abspath(__file__))}/founding.py", program]
    return json.loads(subprocess.run(command, cwd=f"{folder}/f", check=True, stdout=subprocess.PIPE).stdout)


def record(program, commit, folder):
    """Fills the base paths `v` and `r` and the sender's folder `s` in `folder`, and returns what their nodes answer."""
    for name, options in FILMS.items():
        subprocess.run(["ffmpeg", "-loglevel", "error", *options.split(), f"{folder}/{name}"], check=True)
    with open(f"{folder}/talk.srt", "w", encoding="utf-8") as file:
        file.write(SUBTITLES)
    for account in ("Alice", "Bob", "Charlie", "Dave", "Eve", "Ferdie"):
        with open(f"{folder}/{account}", "w", encoding="utf-8") as file:
            file.write(f"//{account}")
    film, small, talk, subtitles, tone, denied = (
        f"{folder}/{name}" for name in ("film.mp4", "small.mp4", "talk.mp4", "talk.srt", "tone.wav", "denied.wav")
    )

    with open(f"{folder}/v.toml", "w", encoding="utf-8") as file:
        file.write(SETTINGS)
    origin = Node(program, folder, "v", [f"--nsn-config={folder}/v.toml"])
    relay = Node(program, folder, "r", addresses(origin))
    relay.until("p2p_v1_status", [], lambda status: status["connected_peers"] > 0)
    height = origin.call("system_syncState")["currentBlock"]
    relay.until("system_syncState", [], lambda state: state["currentBlock"] > height)
    for node, account in ((origin, "Bob"), (relay, "Charlie")):
        node.run("peer", "bind", "--key-file", f"{folder}/{account}")
        node.run("storage", "register", "--units=1", "--key-file", f"{folder}/{account}")
    copies = ["--copies=2", "--json"]
    origin.run("content", "publish", film, "--quality", small, "--register", f"{folder}/Dave", *copies)
    origin.run("content", "publish", talk, "--subtitles", f"en={subtitles}", "--account", f"{folder}/Dave", *copies)
    origin.run("content", "publish", denied, "--register", f"{folder}/Eve", *copies)
    tone = json.loads(origin.run("content", "publish", tone, "--json"))["content_id"]
    stream(origin, folder, film, signal.SIGTERM, "--qualities=90")
    catalogue = change_catalogue(origin, folder)
    sharing = share(origin, folder, f"{catalogue['worker']['account']}/{catalogue['finished']}")
    retired = retire_pinned_film(origin, relay, folder)
    root = share_root(origin, folder)
    for node in (origin, relay):
        node.until("storage_v1_status", [], lambda status: status["whole"] == status["contents"] > 0)

    # The tests expect each film at the relay too, which prefetches no upload.
    for content in (each["content_id"] for each in origin.call("content_v1_list")):
        relay.until("content_v1_findProviders", [content], bool)
        subprocess.run([program, "content", "get", content, "--from", relay.shards, "-o", f"{folder}/{content}"], check=True)
    pinned = json.loads(relay.run("content", "show", tone, "--json"))["shards"][0]["id"]
    relay.until("relay_v1_explain", [pinned], lambda blob: "disk" in blob["tiers"])
    relay.call("relay_v1_pin", pinned)
    for target in BANNED:
        relay.call("p2p_v1_ban", target, None, "released data")
    registered = relay.call("content_v1_registered")
    denied = next(content for content in registered if content["title"] == "denied.wav")
    relay.call("relay_v1_deny", denied["publisher"], "released data")
    relay.call("relay_v1_deny", "00" * 32, "released data")
    relay.until("relay_v1_status", [], lambda status: status["denied"]["registered"] == 1)

    # The first audit raises the relay's score.
    peers = {"super_node": origin.call("p2p_v1_status")["peer_id"], "relay": relay.call("p2p_v1_status")["peer_id"]}
    is_audited = lambda known: known["finalized"]["peer"]["scores"]["seeder"] > 500  # noqa: E731
    relay.until("p2p_v1_reputation", [peers["relay"]], is_audited)
    # Last, since a super-node ends a stream whose sender stays away.
    stream(origin, folder, f"{folder}/killed.mp4", signal.SIGKILL, "--qualities=90")
    contents = origin.call("content_v1_list")
    with open(f"{folder}/s/live.key", encoding="utf-8") as file:
        channel = json.loads(origin.run("channel", "show", file.readline().strip(), "--json"))
    facts = {
        "commit": commit,
        "options": {name: options.split() for name, options in ROLES.items()},
        "settings": SETTINGS,
        "sharing": sharing,
        "catalogue": catalogue | {"by_publisher": by_publisher(origin, registered)},
        "contents": contents,
        "served": hashes(origin, contents + registered),
        "channel": channel,
        "registered": registered,
        "denied": [denied["content_id"]],
        "pinned": pinned,
        "retired": retired,
        "root": root,
        "storage": origin.call("storage_v1_status"),
        "bans": relay.call("p2p_v1_bans"),
        "relay": relay.call("relay_v1_status"),
        "peer_id": peers,
    }
    origin.stop()

    # Only now, since each further block may change scores.
    time.sleep(2)
    finalized = relay.call("p2p_v1_reputation", peers["relay"])["finalized"]
    facts["finalized"] = finalized | {"hash": relay.call("chain_getBlockHash", finalized["number"])}
    relay.stop()
    return facts


def main():
    program, commit = os.path.abspath(sys.argv[1]), sys.argv[2]
    to = f"{os.path.dirname(os.path.abspath(__file__))}/{commit}"
    os.makedirs(to, exist_ok=True)
    settings = subprocess.run([program, "config", "--all"], check=True, stdout=subprocess.PIPE, text=True).stdout
    settings = re.sub(r"^#.*\n", "", settings, flags=re.M)
    with open(f"{to}/settings.toml", "w", encoding="utf-8") as file:
        file.write(re.sub(r"\n\n(?!\[)", "\n", settings).lstrip())
    folder = tempfile.mkdtemp(prefix="nsn-released-")
    founded = found(program, folder)
    facts = record(program, commit, folder) | {"founded": founded}
    with open(f"{to}/facts.json", "w", encoding="utf-8") as file:
        json.dump(facts, file, indent=1)
        file.write("\n")
    archive = ["tar", "-C", folder, "--sort=name", "--owner=0", "--group=0", "-cf", f"{to}/data.tar.xz"]
    subprocess.run([*archive, "-I", "xz -9e", "v", "r", "s", "f"], check=True)
    print(f"recorded in {to}; the logs are in {folder}")


if __name__ == "__main__":
    main()
