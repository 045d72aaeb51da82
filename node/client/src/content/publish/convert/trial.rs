//! Tries whether an ffmpeg has the parts that a conversion needs, so that no file is blamed for their lack.

use std::{io, process::Stdio, time::Duration};

use tokio::{process::Command, time::timeout};

use super::recipe::TONE_MAPPING;
use crate::Error;

/// Maximum time for a trial. It encodes one small picture.
const TIMEOUT: Duration = Duration::from_mins(1);

/// A part that not each build of ffmpeg has.
#[derive(Clone, Copy)]
pub(crate) enum Capability {
    /// Encoding H.264.
    Encoding,
    /// Turning HDR colours into ordinary ones.
    ToneMapping,
}

impl Capability {
    /// Fails unless the program that `ffmpeg` starts has it.
    pub(crate) async fn require(self, mut ffmpeg: Command) -> Result<(), Error> {
        let options =
            format!("-v error -f lavfi -i color=s=64x64 -frames:v 1 {} -f null -", self.options());
        ffmpeg.args(options.split(' ')).stdin(Stdio::null()).kill_on_drop(true);

        let fault = match timeout(TIMEOUT, ffmpeg.output()).await {
            Ok(Ok(output)) if output.status.success() => return Ok(()),
            Ok(Ok(output)) => {
                let log = String::from_utf8_lossy(&output.stderr);
                format!("says “{}”", first_complaint(&log).unwrap_or("nothing"))
            }
            Ok(Err(error)) if error.kind() == io::ErrorKind::NotFound => "is not installed".into(),
            Ok(Err(error)) => format!("does not start ({error})"),
            Err(_) => "hangs".into(),
        };
        Err(Error::Ffmpeg(format!(
            "{}, but ffmpeg {fault}: install the package ffmpeg of Debian or Ubuntu, or a build like it",
            self.need()
        )))
    }

    fn options(self) -> String {
        match self {
            Self::Encoding => "-c:v libx264".into(),
            Self::ToneMapping => format!(
                "-vf setparams=color_primaries=bt2020:color_trc=smpte2084:colorspace=bt2020nc,{TONE_MAPPING},format=yuv420p"
            ),
        }
    }

    const fn need(self) -> &'static str {
        match self {
            Self::Encoding => "converting needs an ffmpeg with x264",
            Self::ToneMapping => "HDR films need an ffmpeg with the filter zscale",
        }
    }
}

/// The first line of ffmpeg's log, without the name and address of the component that wrote it.
pub(super) fn first_complaint(log: &str) -> Option<&str> {
    log.lines().next()?.rsplit("] ").next()
}
