//! The pages and feeds of a node, and what other sites show of them. `docs/watching.md` describes them.
//!
//! Each one is a view struct with a file in `templates/`, which escapes all values. `nsn-http` collects the data
//! and sends the text. Links are relative, so that the pages also work in a folder of another site. Films play
//! without a script.

pub mod assets;
mod bundle;
mod card;
mod channel;
mod facts;
mod link;
mod list;
mod missing;
mod network;
mod poster;
mod previews;
mod private;
mod site;
#[cfg(test)]
mod tests;
mod text;
mod upload;
mod watch;

pub use askama::Template;
pub use card::{Card, Profile, Publisher};
pub use channel::{Channel, ChannelFeed, ChannelFrame, ChannelPage, Show};
pub use facts::{Facts, Kind, Track};
pub use link::{Link, LinkName};
pub use list::ListPage;
pub use missing::{Missing, MissingPage};
pub use network::NetworkPage;
pub use poster::Poster;
pub use previews::{Feed, MaxSize, oembed, playlist};
pub use private::PrivatePage;
pub use site::Site;
pub use upload::UploadPage;
pub use watch::{EmbedPage, Player, WatchPage};
