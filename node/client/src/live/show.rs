//! The options of a show. They are stored with its recording, so a later start does not change its fate.

use clap::{Args, ValueEnum};
use nsn_live::{
    qualities::QualityList,
    show::{Quality, Show, parse_chat, parse_title},
};
use nsn_media::segmenter::PART_TARGET;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Args, Serialize, Deserialize)]
pub(super) struct ShowArgs {
    /// Title of the stream and its film, at most 100 characters [default: the channel's name].
    #[arg(long, value_name = "TEXT", value_parser = parse_title)]
    pub(super) title: Option<String>,

    /// URL of a chat to link from the stream's page. It must begin with `https://`.
    #[arg(long, value_name = "URL", value_parser = parse_chat)]
    chat: Option<String>,

    /// What to do with the recording when a stream ends.
    #[arg(long, value_name = "WHAT", value_enum, default_value_t)]
    pub(super) film: FilmMode,

    /// Also send up to three lower qualities, such as `720,360`, and the sound alone. Needs ffmpeg.
    ///
    /// A number is the height of the picture, or the width of an upright one. Each quality takes
    /// processor time and upload. `sound` adds only the sound alone, and needs no ffmpeg.
    #[arg(long, value_name = "HEIGHTS")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) qualities: Option<QualityList>,

    /// See [`Show::qualities`]. They are chosen when a stream begins.
    #[arg(skip)]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) offered: Vec<Quality>,

    /// See [`Show::part_target`]. A stream that an earlier version began goes on without it.
    #[arg(skip = Some(PART_TARGET))]
    part_target: Option<u16>,

    /// See [`Show::film_file`]. Earlier versions have not stored it.
    #[arg(skip = true)]
    #[serde(default)]
    film_file: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum FilmMode {
    /// Publish it as a film on the super-node, even if this machine fails.
    #[default]
    Publish,
    /// Give it a poster and lower qualities with ffmpeg, and publish it on storage nodes only. Needs
    /// --register-title.
    Convert,
    /// Keep it as an MP4 file in --folder, which you can publish later.
    Keep,
    /// Keep no recording.
    None,
}

impl ShowArgs {
    /// For a recording whose options cannot be read: it is neither published nor lost.
    pub(super) fn unknown() -> Self {
        Self { film: FilmMode::Keep, ..Self::default() }
    }

    /// Whether the user has chosen the same for both.
    pub(super) fn has_same_options(&self, other: &Self) -> bool {
        *self
            == Self {
                offered: self.offered.clone(),
                part_target: self.part_target,
                film_file: self.film_file,
                ..other.clone()
            }
    }

    /// What nodes learn of it.
    pub(super) fn public(&self) -> Show {
        let film = Some(self.film == FilmMode::Publish);
        Show {
            title: self.title.clone(),
            chat: self.chat.clone(),
            film,
            part_target: self.part_target,
            film_file: self.film_file,
            qualities: self.offered.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Command, FromArgMatches as _};

    #[test]
    fn show_of_an_earlier_version_goes_on_without_a_promise() {
        let matches = ShowArgs::augment_args(Command::new("live")).get_matches_from(["live"]);
        let new = ShowArgs::from_arg_matches(&matches).unwrap();
        assert_eq!(new.public().part_target, Some(PART_TARGET));

        let stored: ShowArgs =
            serde_json::from_str(r#"{"title":null,"chat":null,"film":"publish"}"#).unwrap();
        assert_eq!(stored.public().part_target, None);
        assert!(stored.has_same_options(&new));
        assert!(!ShowArgs::unknown().has_same_options(&new));
    }
}
