//! Settings of the access log.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// Settings of the access log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct AccessLogConfig {
    /// What to log: a line for each request (`requests`), a summary of each minute with requests
    /// (`minutes`), or nothing (`none`). Default: `requests` if `file` is set, otherwise `none`.
    #[schemars(with = "Option<String>")]
    #[schemars(extend("operator" = true))]
    pub lines: Option<LogLines>,
    /// File to which the lines are appended, such as `/var/log/nsn/access.log`. It is created when
    /// it does not exist, also after log rotation has moved it. Default: none, which writes the
    /// lines to the node's log at level `info`.
    #[schemars(extend("operator" = true))]
    pub file: Option<PathBuf>,
    /// Format of the lines. `text` is the combined log format of web servers with further fields at
    /// the end; `json` is one object in each line. Default: `text`.
    #[schemars(with = "String")]
    #[schemars(extend("operator" = true))]
    pub format: LogFormat,
    /// Whether the addresses of clients are shortened to /24, and to /48 for IPv6. Default: true.
    #[schemars(extend("operator" = true))]
    pub mask_addresses: bool,
    /// Whether the lines of HTTP requests have the headers Referer, without its query, and
    /// User-Agent. They show which sites and crawlers use the traffic, but also say more about
    /// viewers. Default: false.
    #[schemars(extend("operator" = true))]
    pub referrer_and_agent: bool,
}

impl Default for AccessLogConfig {
    fn default() -> Self {
        Self {
            lines: None,
            file: None,
            format: LogFormat::Text,
            mask_addresses: true,
            referrer_and_agent: false,
        }
    }
}

impl AccessLogConfig {
    /// What has a line.
    pub(super) fn lines(&self) -> LogLines {
        let default = if self.file.is_some() { LogLines::Requests } else { LogLines::None };
        self.lines.unwrap_or(default)
    }
}

/// What has a line in the access log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LogLines {
    /// Nothing.
    None,
    /// Each request.
    Requests,
    /// Each minute in which something was requested.
    Minutes,
}

/// Format of the access log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LogFormat {
    /// The combined log format, with further fields.
    Text,
    /// A JSON object in each line.
    Json,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_alone_logs_requests() {
        let mut config = AccessLogConfig::default();
        assert_eq!(config.lines(), LogLines::None);
        config.file = Some("access.log".into());
        assert_eq!(config.lines(), LogLines::Requests);
        config.lines = Some(LogLines::Minutes);
        assert_eq!(config.lines(), LogLines::Minutes);
    }
}
