//! `nsn-node upload`: invitations to upload films to a super-node, and the worker that finishes them.

pub(crate) mod funds;
mod pack;
mod work;

use clap::{Args, Subcommand, value_parser};
use jsonrpsee::rpc_params;
use nsn_base::clock::unix_ms;
use nsn_primitives::{api::UploadToken, parse_size};
use nsn_upload::{Invitation, Link, PublicationState};
use serde_json::json;

use crate::{
    Error, print_remark,
    rpc::{ClientArgs, is_loopback},
    text::{count, day, escape, size},
};

/// Subcommands of `upload`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create an invitation: a secret link that lets a person upload films to your node.
    ///
    /// If an invitation with this name exists, it gets a new link and keeps its films. The old link
    /// stops working.
    Invite(Invite),
    /// List the invitations and their films.
    List(List),
    /// Revoke an invitation, and cancel its unfinished uploads.
    Revoke(Revoke),
    /// Have the upload worker try failed films again.
    ///
    /// These are the films that it could not convert or register. A film that now converts is
    /// registered anew, and costs its rent.
    Retry(Retry),
    /// Convert uploaded films, and pay storage nodes to keep them.
    ///
    /// The upload worker runs beside your node until you stop it. It registers each new upload,
    /// renews its rent, and retires the film when it is removed. It needs bubblewrap.
    Work(work::Work),
    /// Make a film file in the sandbox of the upload worker.
    #[command(hide = true)]
    Pack(pack::Pack),
}

/// `upload invite`.
#[derive(Debug, Args)]
pub struct Invite {
    /// Your name for the invitation: 1 to 32 characters of a-z, 0-9 and -.
    name: String,

    /// Maximum total size of the films uploaded with this invitation.
    #[arg(
        long = "quota",
        visible_alias = "room",
        value_name = "SIZE",
        default_value = "20GiB",
        value_parser = parse_size
    )]
    room: u64,

    /// Number of days for which the link works. The films stay afterwards.
    #[arg(long, value_name = "N", default_value_t = 30, value_parser = value_parser!(u32).range(1..))]
    days: u32,

    #[command(flatten)]
    node: ClientArgs,
}

/// `upload list`.
#[derive(Debug, Args)]
pub struct List {
    /// List the link of each film instead of its id, with what the upload worker has made of it.
    #[arg(long)]
    links: bool,

    #[command(flatten)]
    node: ClientArgs,
}

/// `upload revoke`.
#[derive(Debug, Args)]
pub struct Revoke {
    /// Name of the invitation.
    name: String,

    /// Also delete the invitation's films from this node.
    #[arg(long)]
    remove: bool,

    #[command(flatten)]
    node: ClientArgs,
}

/// `upload retry`.
#[derive(Debug, Args)]
pub struct Retry {
    /// Name of one invitation, which may then also change films again [default: all that have not
    /// reached their limit of changes].
    name: Option<String>,

    #[command(flatten)]
    node: ClientArgs,
}

impl Command {
    pub(crate) async fn run(&self) -> Result<(), Error> {
        match self {
            Self::Invite(command) => invite(command).await,
            Self::List(command) => list(command).await,
            Self::Revoke(command) => revoke(command).await,
            Self::Retry(command) => retry(command).await,
            Self::Work(command) => Box::pin(command.run()).await,
            Self::Pack(command) => command.run().await,
        }
    }
}

async fn invite(Invite { name, room, days, node }: &Invite) -> Result<(), Error> {
    let invited: UploadToken =
        node.rpc()?.call_recent("upload_v1_invite", rpc_params![name, room, days]).await?;

    if is_loopback(&invited.link) && !node.json {
        print_remark(
            "note: this link works only on the node's machine, since the node announces no HTTPS address of its own; a certificate with a wildcard needs host in [http]",
        );
    }
    node.print(json!(invited), escape(&invited.link))
}

async fn list(List { links, node }: &List) -> Result<(), Error> {
    let rpc = node.rpc()?;
    let mut after = None;
    loop {
        let page: Vec<Invitation> = rpc.call_recent("upload_v1_list", rpc_params![&after]).await?;
        let Some(last) = page.last() else { break };
        after = Some(last.name.clone());

        for invitation in &page {
            let lines = if *links { link_lines(invitation) } else { film_lines(invitation) };
            node.print(json!(invitation), heading(invitation, unix_ms()) + &lines)?;
        }
    }

    if after.is_none() && !node.json {
        print_remark("there is no invitation; `nsn-node upload invite NAME` makes one");
    }
    Ok(())
}

fn heading(invitation: &Invitation, now_ms: u64) -> String {
    let Invitation { name, room, expires_ms, .. } = invitation;
    let state = if now_ms < *expires_ms { "valid until" } else { "ended on" };
    format!(
        "{}: {} of {}, {state} {}",
        escape(name),
        size(invitation.used()),
        size(*room),
        day(*expires_ms)
    )
}

fn film_lines(invitation: &Invitation) -> String {
    let mut text = String::new();
    for film in &invitation.films {
        let link = invitation.links.iter().find(|link| link.content_id == film.content_id);
        let title = shown_title(link.map_or(&film.title, |link| &link.title));
        text += &format!("\n  {}  {}  {title}", film.content_id, size(film.total_len));
    }
    text
}

fn link_lines(invitation: &Invitation) -> String {
    let mut text = String::new();
    for link in &invitation.links {
        text += &format!(
            "\n  /{}  {}\n    {}",
            escape(&link.page()),
            shown_title(&link.title),
            escape(&link_state(link))
        );
    }
    for retirement in &invitation.retirements {
        text += &format!(
            "\n  {}\n    Removed here. The upload worker has yet to retire it.",
            retirement.content_id
        );
    }
    text
}

fn link_state(link: &Link) -> String {
    let Some(publication) = &link.publication else { return "Only on this node.".into() };
    let state = match publication.state {
        PublicationState::Waiting => "Waiting for the upload worker".into(),
        PublicationState::Done => {
            format!("Copied to {}", count(publication.copies.into(), "storage node"))
        }
        PublicationState::Failed => "Not registered".into(),
    };
    format!("{state}. {}", publication.message).trim_end().into()
}

fn shown_title(title: &str) -> String {
    if title.is_empty() { "(private)".into() } else { escape(title) }
}

async fn revoke(Revoke { name, remove, node }: &Revoke) -> Result<(), Error> {
    let revoked: Invitation =
        node.rpc()?.call_recent("upload_v1_revoke", rpc_params![name, remove]).await?;

    for film in revoked.films.iter().filter(|_| *remove) {
        let link = revoked.links.iter().find(|link| link.content_id == film.content_id);
        let title = shown_title(link.map_or(&film.title, |link| &link.title));
        let copies = link.and_then(|link| link.publication.as_ref()).map_or(0, |it| it.copies);
        print_remark(format_args!(
            "removing \"{title}\" of {name}, with its copies on {} ({})",
            count(copies.into(), "storage node"),
            film.content_id
        ));
    }

    let films = count(revoked.films.len() as u64, "film");
    let fate = if *remove { "removed" } else { "kept" };
    node.print(json!(revoked), format_args!("{name} is revoked; {films} {fate}"))
}

async fn retry(Retry { name, node }: &Retry) -> Result<(), Error> {
    let films: u64 = node.rpc()?.call_recent("upload_v1_retry", rpc_params![name]).await?;
    let text = match films {
        0 => "there is no failed film to try again".into(),
        _ => format!("the upload worker will try {} again", count(films, "film")),
    };
    node.print(json!({ "films": films }), text)
}
