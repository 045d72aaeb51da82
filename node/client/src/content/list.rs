//! `nsn-node content list`.

use std::cmp::Reverse;

use clap::Args;
use jsonrpsee::rpc_params;
use nsn_overview::CopyState;
use nsn_runtime::AccountId;

use crate::{
    Error,
    api::{CountedContent, RegisteredContent, RegistrationState, StoredContent},
    catalogue::{Calendar, Film, Films, Terms},
    parse_account, print_line, print_remark,
    rpc::{ClientArgs, Rpc, answers::Problem},
    text::{count, day, escape, size},
    tx::Chain,
};

/// Entries of a list requested at a time.
const PAGE: u32 = 500;

/// `content list`.
#[derive(Debug, Args)]
pub struct List {
    /// List all contents that are registered on the chain, and until when each is paid for.
    #[arg(long)]
    all: bool,
    /// List the contents that this account has registered, with their copies. The first to expire
    /// is at the top.
    #[arg(long, value_name = "ADDRESS", value_parser = parse_account, conflicts_with = "all")]
    publisher: Option<AccountId>,
    #[command(flatten)]
    node: ClientArgs,
}

/// Says that the node's list is not that of its disk. Older nodes report no problems.
async fn warn_of_missing_disk(rpc: &Rpc) {
    let problems = rpc.request::<Vec<Problem>>("node_v1_problems", rpc_params![]).await;
    for problem in problems.iter().flatten().filter(|it| it.kind == "contents_missing") {
        print_remark(format!("warning: {}: {}", escape(&problem.message), escape(&problem.cure)));
    }
}

impl List {
    pub(super) async fn run(&self) -> Result<(), Error> {
        if let Some(account) = &self.publisher {
            return self.run_publisher(account).await;
        }
        let rpc = self.node.rpc()?;
        if self.all {
            return self.run_all(&rpc).await;
        }
        let all = published(&rpc).await?;
        warn_of_missing_disk(&rpc).await;
        if self.node.json {
            for content in &all {
                print_line(serde_json::json!(content))?;
            }
        } else if all.is_empty() {
            print_line("no published content on this node")?;
        } else {
            for line in table(all) {
                print_line(line)?;
            }
        }
        Ok(())
    }

    async fn run_publisher(&self, account: &AccountId) -> Result<(), Error> {
        let chain = Chain::connect(&self.node.rpc_url).await?;
        let terms = Terms::read(&chain).await?;
        let films = Films::read(&chain, account).await?;
        if films.all.is_empty() && !self.node.json {
            print_line("the account has registered no content")?;
        }

        for Film { content, available, copy_state, was_whole } in &films.all {
            let film = CountedContent {
                was_whole: *was_whole == Some(true),
                registration: content.clone().into(),
                available: *available,
                copy_state: *copy_state,
            };
            let line = describe(&film.registration, &terms.calendar) + &describe_copies(&film);
            self.node.print(serde_json::json!(film), line)?;
        }
        films.warn_of_ends(&terms);
        Ok(())
    }

    async fn run_all(&self, rpc: &Rpc) -> Result<(), Error> {
        let calendar = Calendar::read(rpc).await?;
        let mut before = None;
        loop {
            let params = rpc_params![before, PAGE];
            let page: Vec<RegisteredContent> =
                rpc.call_recent("content_v1_registered", params).await?;
            for content in &page {
                if self.node.json {
                    print_line(serde_json::json!(content))?;
                } else if !content.title.is_empty() {
                    print_line(describe(content, &calendar))?;
                }
            }
            match page.last() {
                Some(last) => before = Some(last.number),
                None if before.is_none() && !self.node.json => {
                    return Ok(print_line("no content is registered on this chain")?);
                }
                None => return Ok(()),
            }
        }
    }
}

/// All contents that the node has published, sorted by id.
pub(super) async fn published(rpc: &Rpc) -> Result<Vec<StoredContent>, Error> {
    let mut all: Vec<StoredContent> = Vec::new();
    loop {
        let after = all.last().map(|content| &content.content_id);
        let page: Vec<StoredContent> =
            rpc.call("content_v1_list", rpc_params![after, PAGE]).await?;
        if page.is_empty() {
            return Ok(all);
        }
        all.extend(page);
    }
}

/// One line for a registered content: id, size, end of the paid time, media type and title.
fn describe(content: &RegisteredContent, calendar: &Calendar) -> String {
    let state = match content.state {
        RegistrationState::Active => "",
        RegistrationState::Ended => "  (ended)",
        RegistrationState::Retired => "  (retired)",
        RegistrationState::TakenDown => "  (taken down)",
    };
    format!(
        "{}  {:>11}  until {:<10}  {:<10}  {}{state}",
        content.content_id,
        size(content.total_len),
        calendar.day(content.ends),
        escape(&content.media_type),
        escape(&content.title),
    )
}

/// The end of the line of an active content.
fn describe_copies(film: &CountedContent) -> String {
    match film.copy_state {
        _ if film.registration.state != RegistrationState::Active => String::new(),
        CopyState::Complete | CopyState::Lacking => {
            format!("  ({} of {} copies)", film.available, film.registration.copies)
        }
        CopyState::Lost => "  (lost: publish the file again)".into(),
        CopyState::Undelivered => "  (never delivered: publish the file again)".into(),
        CopyState::Arriving => "  (arriving)".into(),
        CopyState::Unknown => "  (copies unknown)".into(),
    }
}

/// One line for each content, the newest first: id, size, day of publication, media type and name.
fn table(mut contents: Vec<StoredContent>) -> impl Iterator<Item = String> {
    contents.sort_by_key(|content| Reverse(content.published_ms));
    let width = contents.iter().map(|content| content.media_type.chars().count()).max();
    let width = width.unwrap_or(0);
    contents.into_iter().map(move |content| {
        let damage = match content.damaged_shards {
            0 => String::new(),
            shards => {
                format!("  ({} damaged: publish the file again)", count(shards.into(), "shard"))
            }
        };
        format!(
            "{}  {:>11}  {:<10}  {:width$}  {}{damage}",
            content.content_id,
            size(content.total_len),
            day(content.published_ms),
            escape(&content.media_type),
            escape(&content.name),
        )
    })
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    };

    use jsonrpsee::{
        RpcModule,
        types::{ErrorObjectOwned, Params},
    };
    use nsn_base::clock::unix_ms;

    use super::*;
    use crate::{
        fake_node::{FakeNode, registered_film, stored_film},
        slots::tests,
    };

    fn content(digit: &str, name: &str, published_ms: u64, damaged_shards: u32) -> StoredContent {
        let media_type = if name.ends_with("mp4") { "video/mp4" } else { "text/plain" }.into();
        StoredContent {
            media_type,
            damaged_shards,
            published_ms,
            ..stored_film(&digit.repeat(64), name)
        }
    }

    #[tokio::test]
    async fn registered_contents_are_read_in_pages() {
        let content = |number: u32| RegisteredContent {
            number,
            state: RegistrationState::Retired,
            ..registered_film(&"ab".repeat(32), "film\n")
        };
        let mut module = RpcModule::new(());
        let newest =
            |_: Params<'_>, (): &(), _: &_| Ok::<_, ErrorObjectOwned>(tests::block(100, unix_ms()));
        module.register_method("chain_getHeader", newest).unwrap();
        tests::serve_slot(&mut module);
        let health = serde_json::json!({ "peers": 1, "isSyncing": false });
        module.register_method("system_health", move |_, (), _| health.clone()).unwrap();
        let pages = Arc::new(AtomicU32::new(0));
        let count = Arc::clone(&pages);
        let registered = move |params: Params<'_>, (): &(), _: &_| {
            count.fetch_add(1, Ordering::Relaxed);
            let (before, _): (Option<u32>, u32) = params.parse().unwrap();
            (0..before.unwrap_or(3)).rev().take(2).map(content).collect::<Vec<_>>()
        };
        module.register_method("content_v1_registered", registered).unwrap();
        let node = FakeNode::start(module).await;
        List { all: true, publisher: None, node: node.args() }.run().await.unwrap();
        assert_eq!(pages.load(Ordering::Relaxed), 3, "the last one is empty");
        let calendar = Calendar::read(&node.rpc()).await.unwrap();
        let line = describe(&content(0), &calendar);
        assert!(line.contains("     3.34 MiB  until 20"), "{line}");
        assert!(line.ends_with("video/mp4   film\\n  (retired)"), "{line}");
    }

    #[test]
    fn newest_content_is_first_and_damage_is_marked() {
        const DAY: u64 = 24 * 3600 * 1000;
        let lines: Vec<_> = table(vec![
            content("a", "old\n.mp4", DAY, 0),
            content("b", "new.txt", 3 * DAY, 1),
            content("c", "unknown.mp4", 0, 0),
        ])
        .collect();
        let [new, old, unknown] = ["b", "a", "c"].map(|digit| digit.repeat(64));
        assert_eq!(
            lines,
            [
                format!(
                    "{new}     3.34 MiB  1970-01-04  text/plain  new.txt  (1 shard damaged: publish \
                     the file again)"
                ),
                format!("{old}     3.34 MiB  1970-01-02  video/mp4   old\\n.mp4"),
                format!("{unknown}     3.34 MiB  -           video/mp4   unknown.mp4"),
            ]
        );
    }
}
