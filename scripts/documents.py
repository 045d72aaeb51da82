#!/usr/bin/env python3
"""Runs the examples of the README and of docs/ against real nodes, and compares what they print with the pages.

  NSN_NODE=PATH scripts/documents.py [STORY ...]     by default all stories but those of dApps and of the upload worker

The language of a code block says how it is tested:

  console   Each line with "$ " is run, and must print the lines below it. "…" stands for any text in a line, and alone
            for any lines. After a comment "# for example", numbers may differ. A page may leave out standard error. The
            exit status must be 0.
  bash      It is run, and must succeed.
  js        It is run in docs/examples, and must print its comments that begin with "// prints: ".
  toml      `nsn-node config` must accept it. If its first line is "# nsn.toml", it is also added to that file.
  sh        It needs other machines or real certificates. `--help` must list each subcommand and option of its
            nsn-node commands, as of those in the text.

A story is a series of pages with one folder, one shell and one network namespace, so nodes have their default ports.
Commands that start nodes go on in the background. A reader is slower than this script, so a command that signs nothing
is repeated for a while until it prints what the page says.
"""

import fcntl
import os
import re
import shlex
import socket
import struct
import subprocess
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from pathlib import Path

from rights import NETWORKS, UNSHARE, USER_NETWORKS
from transcripts import BLOCK, Example, blocks, parse_transcript

ROOT = Path(__file__).resolve().parent.parent
NODE = Path(os.environ["NSN_NODE"]).resolve()
# Seconds until a command must have printed what the page says.
TIMEOUT = 120

# What most guides take for granted: accounts with money, and a film.
FILES = """
$ echo //Alice >root.key; echo //Bob >account.key; cp scripts/media/sample.mp4 film.mp4
"""
# The files that docs/converting.md publishes.
TRACKS = """
$ ffmpeg -v error -i film.mp4 -s 320x180 -preset ultrafast -c:a copy film-180.mp4 -t 1 -preset ultrafast holiday.mkv
$ ffmpeg -v error -i film.mp4 -frames:v 1 film.jpg -vn -c:a copy deutsch.m4a
$ printf '1\\n00:00:01,000 --> 00:00:02,000\\nHello\\n' >film.srt
"""
# A network for the reader's node to join: its chain.json, and a first node with a film, away from the default ports.
NETWORK = """
$ first=/ip4/127.0.0.1/tcp/30334/p2p/12D3KooWEyoppNCUx8Yx66oV9fJnriXwCcXwDDUA2kj6vnc6iDEp
$ nsn-node export-chain-spec --chain dev-fast --raw | jq '.bootNodes = [env.first]' >chain.json
$ nsn-node --chain chain.json --tmp --alice --force-authoring --super-node --node-key $(printf %064d 1) \\
    --port 30334 --rpc-port 9945 --http-listen-addr 127.0.0.1:9081
…
$ nsn-node content publish film.mp4 --rpc http://127.0.0.1:9945
…
$ systemctl() { [ "$*" = "reload nsn-node" ] && pkill -HUP -f '^nsn-node .*nsn.toml'; }
"""
# A super-node that is also relay and gateway, and another storage node. `$rpc` is the HTTPS front, as for a reader's laptop.
STORAGE = """
$ ffmpeg -v error -i film.mp4 -t 2 -c copy talk.mp4 -t 3 -c copy better.mp4 -t 4 -c copy family.mp4
$ openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 -subj /CN=node -keyout key.pem -out cert.pem \\
    -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE
$ printf '[http]\\njson_rpc = true\\ncertificate = "cert.pem"\\nkey = "key.pem"\\n' >first.toml
$ sed -n '/^.http.upload/,/^accounts/p' docs/gateway.md >>first.toml
$ rpc=https://127.0.0.1 SSL_CERT_FILE=$PWD/cert.pem
$ nsn-node --chain dev-fast --tmp --alice --force-authoring --super-node --relay --region eu --nsn-config first.toml \\
    --https-listen-addr 127.0.0.1:443 --node-key $(printf %064d 1)
…
…films of this node…
…
$ nsn-node --chain dev-fast --tmp --super-node --rpc-port 9945 \\
    --bootnodes /ip4/127.0.0.1/tcp/30333/p2p/12D3KooWEyoppNCUx8Yx66oV9fJnriXwCcXwDDUA2kj6vnc6iDEp
…
…Imported #…
…
$ echo //Charlie >other.key; other="--key-file other.key --rpc http://127.0.0.1:9945"
$ nsn-node peer bind $other && nsn-node storage register --capacity 64GiB $other
…
"""
# After docs/links.md: an interrupted publication is repeated, which asks the front whether its link is set.
REPEATED = """
$ for time in 1 2; do nsn-node content publish talk.mp4 --link again --copies 2 --key-file account.key --rpc $rpc || exit; done
…
"""
# `key address` prints what `key generate` has printed, and nothing else.
ADDRESSES = """
$ [ "$(nsn-node key address one.key)" = "$one" ] && nsn-node key address - --json <one.key
{"ss58Address":"5…"}
"""
# The reader's own node for docs/validator.md. The function stands for the tunnel to it.
CANDIDATE = """
$ nsn-node --chain my_chain.json --tmp --validator --unsafe-force-node-key-generation --rpc-port 9946
…
…Imported #…
…
$ nsn-node() { if [ "$2" = set-keys ]; then command nsn-node "$@" --rpc 127.0.0.1:9946; else command nsn-node "$@"; fi; }
"""
# Before docs/rescue.md, the block that it undoes is finalised.
BROKEN = """
$ rpc() { curl -s 127.0.0.1:9944 --json "$(jq -n '{jsonrpc: "2.0", id: 1, $method, $params}' --arg method $1 --argjson params "[$2]")" | jq .result; }
$ is_final() { (($(rpc chain_getHeader $(rpc chain_getFinalizedHead) | jq -r .number) >= 3)); }
$ is_final && cp -r --sparse=always two old
"""
# Afterwards another block is finalised in its place, and both fields of a specification keep the old one out.
RESCUED = """
$ is_final && new=$(rpc chain_getBlockHash 3) && [[ $new != *$bad* ]]
$ nsn-node export-blocks --chain my_chain.json --base-path old --to 3 --binary old.blocks
$ imports() { nsn-node import-blocks --chain $1 --base-path $(mktemp -d) --binary old.blocks; }
$ jq ".forkBlocks = [[3, $new]]" my_chain.json >fork.json
$ imports my_chain.json && ! imports rescued.json && ! imports fork.json
"""
# The pages of each story, in docs/. An entry of several lines is a console block.
STORIES = {
    "readme": ["../README"],
    "tutorial": ["tutorial", "watching", "http", "json-rpc", "troubleshooting", "public-node", "upgrading"],
    "relay": [FILES, NETWORK, "relay", "reference/nodes", "install", "nat", "traffic", "network-status", "failover"],
    "super-node": [FILES, TRACKS, NETWORK, "super-node", "converting", "live"],
    "storage": [FILES, STORAGE, "storage-node", "gateway", "publishing", "links", REPEATED, "private", "your-films", "takedown"],
    "uploads": [FILES, "uploads"],
    "worker": [FILES, "upload-worker"],
    "chain": ["own-chain", ADDRESSES, "accounts", CANDIDATE, "validator"],
    "rescue": ["own-chain", BROKEN, "rescue", RESCUED],
    "dapps": ["examples/README"],
    "dapps-guide": ["dapps"],
    "dapps-overlay": ["messages", "discovery"],
    "dapps-chat": ["chat"],
    "dapps-market": ["referee"],
}
# Stories that need npm or a sandbox, by the beginning of their names. Other steps of scripts/test.sh run them.
ON_REQUEST = ("dapps", "worker")
# Pages that are not checked here: the generated ones, and those of scripts/library.py.
SKIPPED = ("settings", "settings-expert", "commands", "library", "video-library")
# Pages whose commands need several machines. scripts/lab.sh line runs them, and compares their output.
IN_THE_LAB = ("network", "machines", "backup", "root")
# Words that a reader replaces in a command, and commands that print a value for them.
PLACEHOLDERS = {
    "CONTENT_ID": "echo db95f5c2df96551a93ec03a112403aab8ac903f484d62eea9d491a2aa2fbc766",
    "PEER_ID": "nsn-node relay status --json --rpc http://127.0.0.1:9945 | jq -r .peer_id",
    "ADDRESS": "nsn-node key address account.key",
}

KEEPS_RUNNING = re.compile(r"nsn-node (--|live |upload work )|scripts/run.sh$")
SIGNS = re.compile(r"key-file|bind.js|board.js")


def examples(text):
    """The commands of a page that are run, each with the lines that it prints."""
    for kind, body in blocks(text):
        if kind == "console":
            yield from parse_transcript(body)
        elif kind == "bash":
            yield Example(f"set -e\n{body}", "…\n")
        elif kind == "js":
            printed = "".join(re.findall(r"// prints: (.*\n)", body))
            yield Example(f"(cd docs/examples && node --input-type=module -e {shlex.quote(body)})", printed)
        elif kind == "toml" and body.startswith("# nsn.toml\n"):
            yield Example(f"echo {shlex.quote(body)} >>nsn.toml", "")


class Shell:
    """Runs commands in a folder that looks like the checkout. Variables and functions last from one to the next."""

    def __init__(self, folder):
        self.folder = folder
        for name in ("bin", "checkout", "tmp"):
            (folder / name).mkdir()
        for entry in ROOT.iterdir():
            (folder / "checkout" / entry.name).symlink_to(entry)
        (folder / "bin/nsn-node").symlink_to(NODE)
        (folder / "state").write_text(f"export PATH={folder}/bin:$PATH TMPDIR={folder}/tmp")

    def start(self, command, keeps_state=False):
        """Returns the process, and the files with its standard error and output."""
        state = self.folder / "state"
        keep = f"trap '{{ export -p; declare -f; }} >{state}' EXIT" if keeps_state else ""
        script = ["bash", "-c", f". {state}; set -a -o pipefail; {keep}\n{command}"]
        logs = [Path(tempfile.mkdtemp(dir=self.folder), "log") for _ in range(2)]
        with logs[0].open("wb") as errors, logs[1].open("wb") as output:
            streams = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": errors}
            return subprocess.Popen(script, cwd=self.folder / "checkout", **streams), logs

    def value(self, placeholder):
        process, (_, output) = self.start(PLACEHOLDERS[placeholder.group()])
        process.wait()
        return output.read_text().strip()

    def check(self, example):
        """Runs an example. Returns what is wrong with it, or None."""
        command = example.command
        line = re.sub("|".join(rf"\b{name}\b" for name in PLACEHOLDERS), self.value, command)
        keeps_running = KEEPS_RUNNING.match(command)
        end = time.time() + TIMEOUT
        process, logs = self.start(line, keeps_state=not keeps_running)
        while True:
            time.sleep(0.1)
            status = process.poll()
            errors, output = (log.read_text(errors="replace") for log in logs)
            is_shown = example.matches(output) or example.matches(errors + output)
            if is_shown and status == (None if keeps_running else 0):
                return None
            if time.time() > end or status is not None and (keeps_running or SIGNS.search(command)):
                return example.describe_mismatch(f"{errors}{output}--- with status {status}")
            if status is not None and time.time() + 5 < end:
                time.sleep(1)
                process, logs = self.start(line, keeps_state=True)


def run_story(name, folder):
    """Runs a story in this process's namespaces, up to its first fault."""
    # SIOCSIFFLAGS with IFF_UP: the loopback interface of a new namespace is down.
    fcntl.ioctl(socket.socket(), 0x8914, struct.pack("16sH22x", b"lo", 1))
    shell = Shell(folder)
    for page in STORIES[name]:
        text = f"```console{page}```" if "\n" in page else (ROOT / f"docs/{page}.md").read_text()
        for example in examples(text):
            if fault := shell.check(example):
                sys.exit(f"docs/{page}.md: {fault}")


def story_passes(name):
    """Runs a story in namespaces of its own. All its processes end with them."""
    began = time.time()
    unshare = UNSHARE.split() + ["--map-root-user"] * NETWORKS.is_missing()
    with tempfile.TemporaryDirectory(prefix="nsn-documents.") as folder:
        passed = subprocess.run([*unshare, sys.executable, __file__, "--inside", name, folder]).returncode == 0
    print(f"{name}: {'passed' if passed else 'FAILED'} after {time.time() - began:.0f} s", flush=True)
    return passed


@cache
def listed(*subcommand):
    """The subcommands and options that `--help` lists."""
    text = subprocess.run([NODE, *subcommand, "--help"], capture_output=True, check=True, text=True).stdout
    commands = "".join(re.findall(r"^[\w ]*[Cc]ommands:\n((?: .*\n)+)", text, re.M))
    options = re.findall(r"^ {2,6}(?:(-\w), )?(--[\w-]+|-\w\b)", text, re.M)
    aliases = [re.findall(r"--[\w-]+", names) for names in re.findall(r"\[alias(?:es)?:([^]]*)", text)]
    return re.findall(r"^  ([\w-]+)", commands, re.M), {name for names in options + aliases for name in names}


def unknown_words(arguments):
    """The subcommands and options of a command line that the program does not have."""
    words, path = arguments.split(), ()
    while words and re.fullmatch("[a-z][a-z-]*", words[0]) and listed(*path)[0]:
        if words[0] not in listed(*path)[0]:
            return words[:1]
        path += (words.pop(0),)
    return [option for word in words if re.match("--?[a-z]", word) and (option := word.split("=")[0]) not in listed(*path)[1]]


def check_pages():
    """Checks what is not run, and counts the examples of each kind. Returns the faults."""
    faults, counts = [], Counter()
    named = [page for pages in [*STORIES.values(), IN_THE_LAB] for page in pages if "\n" not in page]
    stories = {(ROOT / f"docs/{page}.md").resolve() for page in named}
    for page in [ROOT / "README.md", *ROOT.glob("docs/*.md"), *ROOT.glob("docs/reference/*.md"), ROOT / "docs/examples/README.md"]:
        if page.stem in SKIPPED:
            continue
        text = page.read_text()
        run = len(list(examples(text)))
        counts["commands are run"] += run
        if run and page not in stories:
            faults.append(f"{page}: it has examples to run, but is in no story")
        lines = re.findall(r"`(nsn-node [^`]*)`", BLOCK.sub("", text))
        for kind, body in blocks(text):
            if kind == "sh":
                lines += body.replace("\\\n", "").splitlines()
            elif kind == "toml":
                counts["files of settings are read"] += 1
                command = [NODE, "config", "--nsn-config", "/dev/stdin"]
                if (done := subprocess.run(command, input=body, capture_output=True, text=True)).returncode:
                    faults.append(f"{page}: {done.stderr}")
            elif not kind:
                faults.append(f"{page}: a code block has no language: {body.splitlines()[0]}")
        for arguments in (found for line in lines for found in re.findall(r"(?:^|[(] *|  )nsn-node ([^#|;>)]*)", line)):
            counts["commands have only their options checked"] += 1
            faults += [f"{page}: `nsn-node {arguments}`: there is no {word}" for word in unknown_words(arguments)]
    print("In all stories and pages,", ", ".join(f"{count} {kind}" for kind, count in counts.items()), flush=True)
    return faults


def main():
    if sys.argv[1:2] == ["--inside"]:
        return run_story(sys.argv[2], Path(sys.argv[3]))
    faults = [] if sys.argv[1:] else check_pages()
    print(*faults, sep="\n", end="\n" * bool(faults))
    if NETWORKS.is_missing() and USER_NETWORKS.is_missing():
        print(f"SKIPPED: the examples of the pages need {USER_NETWORKS.name}")
        return 1 if faults or os.environ.get("NSN_REQUIRE_NATLAB") else 0
    with ThreadPoolExecutor() as pool:
        passed = list(pool.map(story_passes, sys.argv[1:] or [name for name in STORIES if not name.startswith(ON_REQUEST)]))
    return 0 if all(passed) and not faults else 1


if __name__ == "__main__":
    sys.exit(main())
