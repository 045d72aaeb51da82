//! The report of the doctor and its text format.

use std::{
    borrow::Cow,
    fmt::{self, Write as _},
};

use serde::Serialize;
use serde_json::Value;

use crate::exit;

/// Result of a check, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Verdict {
    /// Something does not work. The exit status is 1.
    Problem,
    /// Something is degraded, or will fail soon.
    Warning,
    /// The check could not be made.
    Unknown,
    /// Information; nothing is wrong.
    Note,
    /// Works.
    Ok,
}

impl Verdict {
    const ALL: [Self; 5] = [Self::Problem, Self::Warning, Self::Unknown, Self::Note, Self::Ok];

    /// Heading of the section in the text.
    const fn heading(self) -> &'static str {
        match self {
            Self::Problem => "Problems",
            Self::Warning => "Warnings",
            Self::Unknown => "Unknown",
            Self::Note => "Notes",
            Self::Ok => "OK",
        }
    }
}

/// Result of one check.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Finding {
    /// Fixed name of the check, or the kind of a problem that the node reports.
    pub(super) check: Cow<'static, str>,
    /// Result.
    pub(super) verdict: Verdict,
    /// Explanation in plain sentences.
    pub(super) says: String,
    /// Suggested fix; null if there is nothing to do.
    #[serde(rename = "do")]
    pub(super) advice: Option<String>,
    /// Values that the result is based on.
    pub(super) facts: Value,
}

impl Finding {
    /// Creates a finding without advice and facts.
    pub(super) fn new(
        check: impl Into<Cow<'static, str>>,
        verdict: Verdict,
        says: impl Into<String>,
    ) -> Self {
        let (check, says) = (check.into(), says.into());
        Self { check, verdict, says, advice: None, facts: serde_json::json!({}) }
    }

    pub(super) fn advise(self, advice: impl Into<String>) -> Self {
        Self { advice: Some(advice.into()), ..self }
    }

    pub(super) fn facts(self, facts: Value) -> Self {
        Self { facts, ..self }
    }
}

/// Identity of the examined node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct NodeInfo {
    /// URL of its JSON-RPC.
    pub(super) url: String,
    /// Whether it answered.
    pub(super) answered: bool,
    /// Name of its implementation.
    pub(super) name: Option<String>,
    /// Version of its implementation.
    pub(super) version: Option<String>,
    /// Name of its chain.
    pub(super) chain: Option<String>,
    /// Its overlay PeerId.
    pub(super) peer_id: Option<String>,
}

/// All findings about a node.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Report {
    pub(super) node: NodeInfo,
    /// The worst first.
    pub(super) findings: Vec<Finding>,
    /// One-line summary.
    pub(super) summary: String,
}

impl Report {
    pub(super) fn new(node: NodeInfo, mut findings: Vec<Finding>) -> Self {
        // The sort is stable: findings with the same verdict stay in the order of the checks.
        findings.sort_by_key(|finding| finding.verdict);
        let summary = summary(&findings);
        Self { node, findings, summary }
    }

    /// Exit status of the command: 2 if no node answered, 1 if there is a problem, otherwise 0.
    pub(super) fn code(&self) -> u8 {
        let problem = self.findings.iter().any(|finding| finding.verdict == Verdict::Problem);
        match (self.node.answered, problem) {
            (false, _) => exit::NO_NODE,
            (true, true) => exit::FAILED,
            (true, false) => 0,
        }
    }
}

fn summary(findings: &[Finding]) -> String {
    let part = |verdict, one: &str, many: &str| {
        let checks: Vec<&str> =
            findings.iter().filter(|f| f.verdict == verdict).map(|f| &*f.check).collect();
        let word = if checks.len() == 1 { one } else { many };
        (!checks.is_empty()).then(|| format!("{} {word} ({})", checks.len(), checks.join(", ")))
    };
    let parts = [
        part(Verdict::Problem, "problem", "problems"),
        part(Verdict::Warning, "warning", "warnings"),
        part(Verdict::Unknown, "unknown", "unknown"),
    ];
    let parts: Vec<String> = parts.into_iter().flatten().collect();
    if parts.is_empty() { "no problems found".to_owned() } else { parts.join(", ") }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = String::new();
        let NodeInfo { url, name, version, chain, peer_id, .. } = &self.node;
        if let Some(name) = name {
            write!(text, "{name}")?;
            for (word, value) in [("", version), ("on ", chain), ("as ", peer_id)] {
                if let Some(value) = value {
                    write!(text, " {word}{value}")?;
                }
            }
            writeln!(text, ", at {url}")?;
        }
        for verdict in Verdict::ALL {
            let mut section = self.findings.iter().filter(|f| f.verdict == verdict).peekable();
            if section.peek().is_some() {
                writeln!(text, "\n{}", verdict.heading())?;
            }
            for finding in section {
                writeln!(text, "  {}: {}", finding.check, finding.says)?;
                if let Some(advice) = &finding.advice {
                    writeln!(text, "      What to do: {advice}")?;
                }
            }
        }
        write!(f, "{text}\nIn short: {}.", self.summary)
    }
}

/// Formats a duration, rounded down: `50 s`, `12 min`, `5 h`, `3 days`.
pub(super) fn format_duration(secs: u64) -> String {
    match secs {
        0..120 => format!("{secs} s"),
        120..7200 => format!("{} min", secs / 60),
        7200..172_800 => format!("{} h", secs / 3600),
        _ => format!("{} days", secs / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(answered: bool, verdicts: &[Verdict]) -> Report {
        let names = ["one", "two", "three", "four", "five"];
        let findings = verdicts.iter().zip(names);
        let findings = findings.map(|(verdict, name)| Finding::new(name, *verdict, "so it is."));
        Report::new(NodeInfo { answered, ..NodeInfo::default() }, findings.collect())
    }

    #[test]
    fn findings_are_sorted_by_verdict_then_check_order() {
        use Verdict::{Note, Ok, Problem, Warning};
        let report = report(true, &[Ok, Warning, Problem, Note, Warning]);
        let order: Vec<&str> = report.findings.iter().map(|finding| &*finding.check).collect();
        assert_eq!(order, ["three", "two", "five", "four", "one"]);
        let text = report.to_string();
        let at = |word: &str| text.find(word).unwrap();
        assert!(at("Problems") < at("Warnings") && at("Warnings") < at("Notes"), "{text}");
        assert_eq!(report.summary, "1 problem (three), 2 warnings (two, five)");
        assert!(text.ends_with("In short: 1 problem (three), 2 warnings (two, five)."), "{text}");
    }

    #[test]
    fn exit_status_depends_on_problems_and_reachability() {
        use Verdict::{Note, Ok, Problem, Unknown, Warning};
        assert_eq!(report(true, &[Ok, Note, Unknown, Warning]).code(), 0);
        assert_eq!(report(true, &[Ok, Problem]).code(), 1);
        assert_eq!(report(false, &[Problem]).code(), 2);
        assert_eq!(report(false, &[]).code(), 2);
        assert_eq!(report(true, &[Ok, Note]).summary, "no problems found");
    }

    #[test]
    fn json_keeps_its_keys_and_values() {
        let finding =
            Finding::new("stun", Verdict::Problem, "none answers.").advise("ask another.");
        let json = serde_json::to_value(finding).unwrap();
        let expected = serde_json::json!({
            "check": "stun", "verdict": "problem", "says": "none answers.", "do": "ask another.",
            "facts": {},
        });
        assert_eq!(json, expected);
        assert_eq!(
            serde_json::to_value(Finding::new("x", Verdict::Ok, "")).unwrap()["do"],
            Value::Null
        );
    }

    #[test]
    fn durations_are_rounded_down() {
        assert_eq!(
            [5, 119, 120, 7199, 7200, 172_800].map(format_duration),
            ["5 s", "119 s", "2 min", "119 min", "2 h", "2 days"]
        );
    }
}
