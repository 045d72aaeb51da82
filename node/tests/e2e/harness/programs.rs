//! The programs that people use with a node: curl and ffmpeg.

use std::{path::Path, process::Command};

use super::{Node, run_program, stdout};
use crate::faults::is_there;

/// Whether curl and ffmpeg are installed. A test is skipped without them, except in CI.
pub(crate) fn has_clients() -> bool {
    let exists = |program| is_there(Command::new(program).output().is_ok(), program);
    exists("curl") && exists("ffmpeg")
}

/// What curl has received.
pub(crate) struct Fetched {
    /// 0 if there was no response.
    pub(crate) status: u16,
    pub(crate) body: Vec<u8>,
}

impl Fetched {
    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }
}

/// Runs curl, which accepts any certificate.
pub(crate) async fn curl(url: &str, options: &[&str]) -> Fetched {
    let args = [&["-sk", "-m60", "-w%{stderr}%{http_code}", url], options].concat();
    let out = run_program("curl", &args).await;
    Fetched { status: String::from_utf8(out.stderr).unwrap().parse().unwrap(), body: out.stdout }
}

/// Runs ffmpeg in a folder. Returns its standard output.
pub(crate) fn ffmpeg(folder: &Path, options: &str) -> String {
    let mut command = Command::new("ffmpeg");
    command.current_dir(folder).args(["-v", "error", "-y"]).args(options.split_whitespace());
    stdout(command.output().unwrap())
}

impl Node {
    /// The address of a path at the plain HTTP front, once that listens.
    pub(crate) async fn url(&self, path: &str) -> String {
        let status =
            self.query_until("relay_v1_status", |status| status["http"]["http"].is_string()).await;
        format!("http://{}{path}", status["http"]["http"].as_str().unwrap())
    }

    /// Fetches a content with curl.
    pub(crate) async fn curl_content(&self, id: &str) -> Fetched {
        curl(&self.url(&format!("/v1/content/{id}")).await, &[]).await
    }
}
