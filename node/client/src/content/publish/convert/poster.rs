//! Takes the picture that players show before a film.

use std::{fs, path::Path, time::Duration};

use tokio::time::timeout;

use super::{encoding::FIXED_THREADS, ffprobe::command};

/// Maximum time for taking a picture.
const PICTURE_TIMEOUT: Duration = Duration::from_secs(20);

/// A typical picture from the first part of a film, as JPEG. `None` if it is no film, or without ffmpeg.
pub(in crate::content::publish) async fn picture(film: &Path) -> Option<Vec<u8>> {
    let probe =
        nsn_media::probe(&mut fs::File::open(film).ok()?).ok().filter(|it| it.size.is_some())?;
    let at = format!(
        "{:.3}",
        (probe.duration.unwrap_or_default() / 5).min(Duration::from_mins(5)).as_secs_f64()
    );
    take_jpeg(film, &["-ss", &at], "V").await
}

/// Like [`picture`], or else the cover in a file with sound alone.
pub(in crate::content::publish) async fn picture_or_cover(file: &Path) -> Option<Vec<u8>> {
    let probe = nsn_media::probe(&mut fs::File::open(file).ok()?).ok()?;
    let is_sound = probe.size.is_none() && probe.duration.is_some();
    if is_sound { take_jpeg(file, &[], "v").await } else { picture(file).await }
}

/// A picture of the first stream of this type, by the stream specifiers of ffmpeg.
async fn take_jpeg(file: &Path, input_options: &[&str], stream_type: &str) -> Option<Vec<u8>> {
    let options = format!(
        "-map 0:{stream_type}:0 -vf scale='min(960,iw*sar)':'ow/dar',setsar=1,thumbnail=12 -frames:v 1 -q:v 5 \
         -pix_fmt yuvj420p -bitexact -f mjpeg pipe:1"
    );
    let input_options = [input_options, &["-threads", FIXED_THREADS]].concat();
    let taken = command("ffmpeg", &input_options, file).args(options.split_whitespace()).output();
    let taken = timeout(PICTURE_TIMEOUT, taken).await.ok()?.ok()?;
    Some(taken.stdout).filter(|jpeg| taken.status.success() && !jpeg.is_empty())
}
