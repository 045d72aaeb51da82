//! Uploads with curl.

use std::path::Path;

use serde_json::Value;

use super::{Node, TIMEOUT, curl, until};

const TUS: &str = "-Htus-resumable: 1.0.0";

/// The path and fragment of a URL.
pub(crate) fn path_of(url: &str) -> String {
    format!("/{}", url.splitn(4, '/').nth(3).unwrap())
}

impl Node {
    /// Uploads a whole file, and returns the path of its link.
    pub(crate) async fn upload(&self, token: &str, file: &Path) -> String {
        let options = ["--oauth2-bearer", token, "-T", file.to_str().unwrap()];
        let answer = curl(&self.url("/v1/uploads/").await, &options).await.text();

        let link = answer.lines().find(|line| line.contains("/film/-/"));
        path_of(link.unwrap_or_else(|| panic!("no link: {answer}")))
    }

    /// Begins a resumable upload, and returns its path.
    pub(crate) async fn begin_upload(&self, token: &str, len: usize) -> String {
        let length = format!("-Hupload-length: {len}");
        let options = ["-i", "--oauth2-bearer", token, TUS, "-XPOST", &length];
        let created = curl(&self.url("/v1/uploads").await, &options).await.text();

        let location = created.lines().find_map(|line| line.strip_prefix("location: "));
        format!("/v1/{}", location.unwrap())
    }

    /// Appends text to an upload, of which the node must have exactly `offset` bytes.
    pub(crate) async fn continue_upload(&self, path: &str, offset: usize, text: &str) {
        let offset = format!("-Hupload-offset: {offset}");
        let kind = "-Hcontent-type: application/offset+octet-stream";
        let options = [TUS, "-XPATCH", &offset, kind, "--data-raw", text];

        let answer = curl(&self.url(path).await, &options).await;
        assert_eq!(answer.status, 204, "{}", answer.text());
    }

    /// Waits until an upload is stored, and returns the text that the node serves for it.
    pub(crate) async fn uploaded_text(&self, path: &str) -> String {
        let url = self.url(path).await;
        let stored = async || {
            let state: Value = serde_json::from_slice(&curl(&url, &[]).await.body).ok()?;
            state["content_id"].as_str().map(str::to_owned)
        };

        let id = until(TIMEOUT, "the end of the upload", stored).await;
        self.curl_content(&id).await.text()
    }
}
