//! What a node knows about contents: their names, and the ids behind links and shortened ids.

use std::{collections::BTreeMap, str::FromStr};

use jsonrpsee::rpc_params;
use nsn_relay::ContentId;

use super::link::Film;
use crate::{
    Error,
    api::{AnnouncedContent, FilmLink, RegisteredContent, StoredContent},
    print_remark,
    rpc::Rpc,
    text::escape,
};

/// Number of digits of an id.
const ID_DIGITS: usize = 64;

/// Minimum number of digits that can stand for a content of another node. With fewer, anybody can make a content whose
/// id has the same beginning.
const MIN_DIGITS: usize = 12;

/// Minimum number of digits for a content that the node has published, and for which an error lists the
/// contents.
const MIN_LISTED: usize = 6;

/// Maximum number of contents that an error lists.
const MAX_LISTED: usize = 8;

/// Number of contents on the chain that a beginning is compared with.
const MAX_REGISTERED: u32 = 1_000;

/// A content from the command line: its id, the first digits of that, or a link. It never holds a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GivenId(pub(super) Film);

impl FromStr for GivenId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        text.parse().map(Self)
    }
}

impl GivenId {
    /// The id, for a command that accepts a shortened one.
    pub(crate) async fn complete(&self, rpc: &Rpc) -> Result<ContentId, Error> {
        match &self.0 {
            Film::Id(prefix) => prefix.complete(rpc).await,
            Film::Link { owner, name } => follow_link(rpc, owner, name).await,
        }
    }

    /// The id, for a command that costs money or deletes something. A shortened one is refused.
    pub(crate) async fn whole(&self, rpc: &Rpc) -> Result<ContentId, Error> {
        match &self.0 {
            Film::Id(prefix) => prefix.whole(rpc).await,
            Film::Link { owner, name } => follow_link(rpc, owner, name).await,
        }
    }
}

/// The current version of a link, according to the node.
async fn follow_link(rpc: &Rpc, owner: &str, name: &str) -> Result<ContentId, Error> {
    let name = format!("{owner}/{name}");
    let link: Option<FilmLink> = rpc.call_recent("content_v1_link", rpc_params![&name]).await?;
    link.and_then(|link| link.content_id.parse().ok()).ok_or_else(|| {
        Error::Argument(format!(
            "the node at {} knows no link {name}; that of an upload needs --rpc of its own node",
            rpc.url()
        ))
    })
}

/// All 64 digits of a content id, or the first ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct IdPrefix {
    /// Hexadecimal digits in lower case.
    digits: String,
}

impl FromStr for IdPrefix {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let digits = text.strip_prefix("0x").unwrap_or(text);
        let is_beginning = (MIN_LISTED..ID_DIGITS).contains(&digits.len())
            && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
        if !is_beginning && let Err(error) = digits.parse::<ContentId>() {
            return Err(error.to_string());
        }
        Ok(Self { digits: digits.to_ascii_lowercase() })
    }
}

impl IdPrefix {
    /// The whole id. If digits are missing, it is completed from the contents that the node has
    /// published or heard of, and the newest ones on the chain, and printed with its title.
    async fn complete(&self, rpc: &Rpc) -> Result<ContentId, Error> {
        if let Ok(id) = self.digits.parse() {
            return Ok(id);
        }
        let known = self.known(rpc).await?;
        let is_trusted = self.digits.len() >= MIN_DIGITS
            || self.published(rpc).await.is_ok_and(|own| !own.is_empty());
        match known.first_key_value() {
            Some((id, title)) if known.len() == 1 && is_trusted => {
                print_remark(describe(id, title));
                id.parse().map_err(|_| self.incomplete(&known))
            }
            _ => Err(self.incomplete(&known)),
        }
    }

    /// The id, if no digit is missing.
    async fn whole(&self, rpc: &Rpc) -> Result<ContentId, Error> {
        match self.digits.parse() {
            Ok(id) => Ok(id),
            Err(_) => Err(self.incomplete(&self.known(rpc).await?)),
        }
    }

    /// Ids and titles of the contents that the node knows by these digits.
    async fn known(&self, rpc: &Rpc) -> Result<BTreeMap<String, String>, Error> {
        let published = self.published(rpc).await;
        let announced: Result<Vec<AnnouncedContent>, Error> =
            rpc.call("content_v1_announced", rpc_params![]).await;
        // A node without a shard service has announcements, an older one has a list at least.
        if let (Err(error), Err(_)) = (&published, &announced) {
            return Err(Error::Argument(format!(
                "cannot complete the content id {}, give all {ID_DIGITS} digits: {error}",
                self.digits
            )));
        }
        let registered: Result<Vec<RegisteredContent>, Error> =
            rpc.call("content_v1_registered", rpc_params![None::<u32>, MAX_REGISTERED]).await;
        let announced = announced.unwrap_or_default().into_iter();
        let registered = registered.unwrap_or_default().into_iter();
        let published = published.unwrap_or_default().into_iter();
        // Of several titles, the last one is taken.
        let mut known: BTreeMap<_, _> = announced
            .map(|content| (content.content_id, String::new()))
            .chain(registered.map(|content| (content.content_id, content.title)))
            .chain(published.map(|content| (content.content_id, content.name)))
            .collect();
        known.retain(|id, _| id.starts_with(&self.digits));
        Ok(known)
    }

    /// Some of the contents on the node whose ids begin with the digits.
    async fn published(&self, rpc: &Rpc) -> Result<Vec<StoredContent>, Error> {
        let after = id_before(&self.digits).map(|id| id.to_string());
        let mut found: Vec<StoredContent> =
            rpc.call("content_v1_list", rpc_params![after, MAX_LISTED]).await?;
        found.retain(|content| content.content_id.starts_with(&self.digits));
        Ok(found)
    }

    /// The error for digits that are not enough.
    fn incomplete(&self, known: &BTreeMap<String, String>) -> Error {
        let digits = &self.digits;
        if known.is_empty() {
            return Error::Argument(format!(
                "the node knows no content id that begins with {digits}: give all {ID_DIGITS} digits"
            ));
        }
        let known = known.iter().take(MAX_LISTED).map(|(id, title)| describe(id, title));
        Error::Argument(format!(
            "{digits} can mean several contents, also of other publishers: give all {ID_DIGITS} digits \
             of the one that you mean; the node knows {}",
            known.collect::<Vec<_>>().join(", ")
        ))
    }
}

/// An id, and the title if there is one.
fn describe(id: &str, title: &str) -> String {
    if title.is_empty() { id.to_owned() } else { format!("{id} ({})", escape(title)) }
}

/// A content as people know it: its id, and its name on the node or its title on the chain.
pub(crate) async fn describe_known(rpc: &Rpc, id: ContentId) -> String {
    let title = match name_of(rpc, id).await {
        Some(name) => name,
        None => registration(rpc, id).await.map(|content| content.title).unwrap_or_default(),
    };
    describe(&id.to_string(), &title)
}

/// The name under which the node has published a content.
pub(super) async fn name_of(rpc: &Rpc, id: ContentId) -> Option<String> {
    stored(rpc, id).await.map(|content| content.name)
}

/// The media type of a content, if the node has published it or the chain lists it.
pub(super) async fn media_type(rpc: &Rpc, id: ContentId) -> Option<String> {
    match stored(rpc, id).await {
        Some(content) => Some(content.media_type),
        None => registration(rpc, id).await.map(|content| content.media_type),
    }
}

async fn stored(rpc: &Rpc, id: ContentId) -> Option<StoredContent> {
    IdPrefix { digits: id.to_string() }.published(rpc).await.ok()?.pop()
}

/// The registration of a content on the chain, if the node knows one.
pub(crate) async fn registration(rpc: &Rpc, id: impl ToString) -> Option<RegisteredContent> {
    rpc.call("content_v1_registration", rpc_params![id.to_string()]).await.ok()?
}

/// The greatest id that is smaller than all ids that begin with `digits`; `None` if there is none.
/// The node lists contents after an id.
fn id_before(digits: &str) -> Option<ContentId> {
    let mut id: ContentId = format!("{digits:0<ID_DIGITS$}").parse().ok()?;
    for byte in id.0.0.iter_mut().rev() {
        let (less, borrows) = byte.overflowing_sub(1);
        *byte = less;
        if !borrows {
            return Some(id);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use jsonrpsee::RpcModule;
    use serde_json::json;

    use super::*;
    use crate::fake_node::{FakeNode, registered_film, stored_film};

    /// A node that has published contents of these ids, named `film 0`, `film 1` and so on.
    async fn node(ids: &[String], announced: &[String]) -> FakeNode {
        let mut module = RpcModule::new(());
        let film = |(index, id): (usize, &String)| stored_film(id, &format!("film {index}"));
        let contents: Vec<_> = ids.iter().enumerate().map(film).collect();
        module
            .register_method("content_v1_list", move |params, (), _| {
                let (after, limit): (Option<String>, usize) = params.parse().unwrap();
                let rest = contents.iter().filter(|one| Some(&one.content_id) > after.as_ref());
                rest.take(limit).cloned().collect::<Vec<_>>()
            })
            .unwrap();
        let heard = |id| json!({ "content_id": id, "total_len": 5, "shards": 1, "by": "peer" });
        let heard: Vec<_> = announced.iter().map(heard).collect();
        module.register_method("content_v1_announced", move |_, (), _| heard.clone()).unwrap();
        let on_chain = json!([registered_film(&"99".repeat(32), "film")]);
        module.register_method("content_v1_registered", move |_, (), _| on_chain.clone()).unwrap();
        FakeNode::start(module).await
    }

    fn given(text: &str) -> GivenId {
        text.parse().unwrap()
    }

    #[test]
    fn ids_are_accepted_as_people_copy_them() {
        let id = "ab".repeat(32);
        for text in [id.clone(), format!(" 0x{id}\n"), id.to_uppercase()] {
            assert_eq!(given(&text).0, Film::Id(IdPrefix { digits: id.clone() }));
        }
        assert_eq!(given("0xABCDEF").0, Film::Id(IdPrefix { digits: "abcdef".into() }));
        for wrong in ["", "abcde", "film.mp4", "abcdeg", &format!("{id}a")] {
            let error = wrong.parse::<GivenId>().unwrap_err();
            assert!(error.contains("hex digits"), "{wrong}: {error}");
        }
    }

    #[test]
    fn id_before_is_the_direct_predecessor() {
        let before = |digits: &str| id_before(digits).map(|id| id.to_string());
        assert_eq!(before("abcdef"), Some(format!("abcdee{}", "f".repeat(58))));
        assert_eq!(before(&format!("{}1", "0".repeat(63))), Some("0".repeat(64)));
        assert_eq!(before("000000"), None);
    }

    #[tokio::test]
    async fn beginning_of_an_id_is_completed_if_unique() {
        let published = ["00000011", "abcdef11", "abcdef11abcdef22"];
        let [first, second, third] = published.map(|digits| digits.repeat(64 / digits.len()));
        let announced = "fedcba22".repeat(8);
        let ids = [first.clone(), second.clone(), third];
        let node = node(&ids, &[announced.clone(), second.clone()]).await;
        let rpc = node.rpc();
        let complete = async |text| given(text).complete(&rpc).await.map(|id| id.to_string());
        assert_eq!(complete("000000110000").await.unwrap(), first);
        assert_eq!(complete("abcdef11abcdef1").await.unwrap(), second, "published and announced");
        assert_eq!(complete("fedcba22fedc").await.unwrap(), announced);
        assert_eq!(complete("000000").await.unwrap(), first, "published here");
        assert!(complete("fedcba22").await.unwrap_err().to_string().contains(&announced));
        assert_eq!(complete("999999999999").await.unwrap(), "99".repeat(32), "on the chain");
        let error = complete("abcdef11abcd").await.unwrap_err().to_string();
        assert!(error.contains("film 1") && error.contains("film 2"), "{error}");
        assert!(complete("123456123456").await.unwrap_err().to_string().contains("knows no"));
    }

    #[tokio::test]
    async fn short_ids_are_refused_with_the_whole_ones() {
        let id = "abcdef11".repeat(8);
        let node = node(std::slice::from_ref(&id), &[]).await;
        let rpc = node.rpc();
        for short in ["abcdef", &id[..63], "https://a.example/watch/abcdef11abcdef11"] {
            let error = given(short).whole(&rpc).await.unwrap_err().to_string();
            assert!(error.contains(&format!("{id} (film 0)")), "{error}");
        }
        assert_eq!(given(&id).whole(&rpc).await.unwrap().to_string(), id);
    }

    #[tokio::test]
    async fn name_is_that_of_the_exact_content() {
        let ids = ["ab".repeat(32), "cd".repeat(32)];
        let node = node(&ids, &[]).await;
        let rpc = node.rpc();
        assert_eq!(name_of(&rpc, ids[1].parse().unwrap()).await.unwrap(), "film 1");
        assert_eq!(name_of(&rpc, "ac".repeat(32).parse().unwrap()).await, None);
        let described = describe_known(&rpc, ids[1].parse().unwrap()).await;
        assert_eq!(described, format!("{} (film 1)", ids[1]));
    }
}
