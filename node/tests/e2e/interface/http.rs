//! Paths of the HTTP front, with the status, the headers and the fields of their responses.

use super::{Lines, fields};
use crate::harness::{Node, http_get};

/// `ID` stands for a content. A manifest is a blob too.
const PATHS: [&str; 15] = [
    "/",
    "/?before=9",
    "/embed/ID",
    "/health",
    "/v1/content/ID",
    "/v1/content/ID.mp4?download=1",
    "/v1/contents",
    "/v1/manifest/ID",
    "/v1/manifest/ID?to=1",
    "/v1/registered",
    "/v1/registered?before=9",
    "/v1/relays?region=eu",
    "/v1/shard/ID",
    "/v1/shard/ID?from=0&to=1",
    "/watch/ID",
];

/// Headers of each HTTP response.
const COMMON: [&str; 4] = ["connection", "content-length", "date", "transfer-encoding"];

/// Adds what `node` answers about the content `id`.
pub(super) async fn collect(node: &Node, id: &str, lines: &mut Lines) {
    let status = node.query("relay_v1_status").await;
    let address = status["http"]["http"].as_str().unwrap();
    for path in PATHS {
        let response = http_get(address, &path.replace("ID", id), "Range: bytes=0-9\r\n");
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        let mut head = head.lines();
        let status = head.next().unwrap().split(' ').nth(1).unwrap();
        lines.insert(format!("http {path} {status}"));
        for header in head {
            let (name, value) = header.split_once(": ").unwrap();
            if name == "cache-control" {
                // Fastly keeps any other response for an hour.
                assert!(value.contains("max-age=") || value == "no-store", "{path}: {value}");
            }
            match name {
                "content-type" => lines.insert(format!("http {path} {name} {value}")),
                _ if COMMON.contains(&name) => false,
                _ => lines.insert(format!("http {path} {name}")),
            };
        }
        if let Ok(answer) = serde_json::from_str(body) {
            fields("http", path, &answer, lines);
        }
    }
}
