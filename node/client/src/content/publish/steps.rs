//! The steps of `content publish`, for the upload worker and for live streams. They are, in their order:
//! [`Parts::pack`], [`FilmBytes::identify`], [`Registrar::register`](super::Registrar::register), [`offer`] and
//! [`set_link`]. Each can be repeated without paying twice.

use std::{
    collections::BTreeMap,
    fs::File,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use nsn_relay::offer::LocalContent;

pub(crate) use super::{
    convert::Capability,
    registration::{DEFAULT_COPIES, DEFAULT_WEEKS, registered_title},
    sharing::set_link,
    upload::offers::offer,
};
use super::{convert::Threads, film::FilmArgs, upload::identify};
use crate::{
    Error,
    content::material::{Copying, Material},
    progress::Bar,
};

/// The files that belong to a film beside its own.
#[derive(Default)]
pub(crate) struct Parts {
    /// By language.
    pub(crate) subtitles: BTreeMap<String, PathBuf>,
    pub(crate) poster: Option<PathBuf>,
}

/// The bytes of a content, which are read from their files when they are needed.
pub(crate) struct FilmBytes {
    material: Material,
    media_type: String,
    /// Lines for the publisher.
    pub(crate) advice: Vec<String>,
}

impl Parts {
    /// Joins them with `file` in a film file without location tags. A conversion writes to `FILE.converted`.
    pub(crate) async fn pack(
        self,
        file: &Path,
        converts: bool,
        bar: &mut Bar,
    ) -> Result<FilmBytes, Error> {
        let args = FilmArgs::with_parts(self.subtitles, self.poster);
        let prepared = match converts {
            true => Box::pin(args.prepare_converted(file, Threads::Fixed, bar)).await?,
            false => Box::pin(args.prepare(file)).await?,
        };

        let prepared = prepared.check_location(file, true)?;
        Ok(FilmBytes {
            material: prepared.material,
            media_type: prepared.media_type.unwrap_or_default(),
            advice: prepared.advice,
        })
    }
}

impl FilmBytes {
    /// A file as it is.
    pub(crate) fn of_file(file: &Path, media_type: String) -> Result<Self, Error> {
        Ok(Self { material: Material::of(&[file])?, media_type, advice: Vec::new() })
    }

    pub(crate) fn len(&self) -> u64 {
        self.material.len()
    }

    pub(crate) fn write(&self, file: File) -> io::Result<()> {
        self.material.write(file, &Copying::default())
    }

    /// Computes the id that they have with this further `parameter` in their media type.
    pub(crate) async fn identify(
        self,
        parameter: &str,
        bar: &mut Bar,
    ) -> Result<Arc<LocalContent>, Error> {
        let media_type = format!("{};{parameter}", self.media_type);
        identify(Arc::new(self.material), &media_type, bar).await.map(Arc::new)
    }
}
