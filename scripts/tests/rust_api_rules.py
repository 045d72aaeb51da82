"""Which changes `rust_api.py` lets pass, shown with two small crates. Needs `scripts/setup.sh --api`."""

import os
import subprocess
import tempfile
import unittest
from pathlib import Path

SCRIPT = Path(__file__).resolve().parent.parent / "rust_api.py"

CRATES = {
    "nsn_http": """
        pub struct Config { pub room: u64 }
        pub struct Extensions;
        pub struct Problems;
        impl Problems { pub fn clear(&self) {} }
        pub fn internal() {}""",
    "nsn_service": """
        pub use nsn_http::Problems;
        pub struct Host { pub client: u8 }
        pub struct Services { state: std::cell::Cell<u8> }
        pub enum Cause { Audit { window: u8 }, Duty }
        pub trait Audits { type Ledger: Send; fn record() -> u16; fn weight() {} }
        pub mod config { pub struct Settings { pub http: nsn_http::Config } }
        pub mod rpc { pub mod live {
            pub struct Status { pub viewers: u32 }
            pub trait LiveApiServer { fn channel<'life0>(&'life0 self, account: i8) -> u8; }
        } }""",
}

# Each change replaces a text in the sources.
PASSING = [
    ("pub room: u64", "pub room: u64, pub announce: bool"),
    ("pub http:", "pub relay: bool, pub http:"),
    ("pub viewers: u32", "pub viewers: u32, pub indexing: bool"),
    ("Duty", "Duty, Absence"),
    ("account: i8", "account: i8, finalized: Option<bool>"),
    ("<'life0>(&'life0 self", "<'life0, 'life1>(&'life0 self, context: &'life1 nsn_http::Extensions"),
    ("fn channel", "fn list(&self); fn channel"),
    ("fn weight", "fn limit() {} fn weight"),
    ("fn record() -> u16;", "fn record() -> u16 { 0 }"),
    ("pub fn internal() {}", ""),
    ("std::cell::Cell<u8>", "u8"),
]
BREAKING = [
    ("pub room: u64", "pub quota: u64"),
    ("pub room: u64", "pub room: Option<u64>"),
    ("pub viewers: u32", "pub viewers: u32, hidden: bool"),
    ("pub client: u8", "pub client: u8, pub pool: u8"),
    ("std::cell::Cell<u8>", "std::rc::Rc<u8>"),
    ("pub fn clear", "pub fn end"),
    ("Duty", "Absence, Duty"),
    ("window: u8", "window: u8, step: u8"),
    ("account: i8", "account: i16"),
    ("account: i8", "finalized: Option<bool>, account: i8"),
    ("fn record() -> u16", "fn record()"),
    ("fn weight", "fn limit(); fn weight"),
    ("fn weight() {}", "fn weight();"),
    ("type Ledger: Send", "type Ledger: Send + Sync"),
    ("type Ledger", "type Origin; type Ledger"),
]


class Rules(unittest.TestCase):
    def document(self, old="", new=""):
        folder = self.enterContext(tempfile.TemporaryDirectory())
        environment = os.environ | {"RUSTC_BOOTSTRAP": "1"}
        for name, source in CRATES.items():
            options = f"- --edition=2024 --crate-type=lib --crate-name={name} --out-dir=. -L. --extern=nsn_http"
            for program in ("rustc --emit=metadata", "rustdoc -Zunstable-options --output-format=json"):
                command = f"{program} {options} --cap-lints=allow".split()
                changed = source.replace(old, new)
                subprocess.run(command, input=changed, text=True, cwd=folder, env=environment, check=True)
        return folder

    def test_only_breaking_changes_fail(self):
        released = self.document()
        for change in PASSING + BREAKING:
            with self.subTest(change):
                command = [SCRIPT, released, self.document(*change), "nsn_service"]
                done = subprocess.run(command, capture_output=True, text=True)
                self.assertEqual((done.returncode, done.stderr), (int(change in BREAKING), ""), done.stdout)
