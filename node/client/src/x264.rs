//! The options of ffmpeg that the qualities of films and of live streams share.

/// An option of each output whose video is encoded: keyframes are only where they are forced.
pub(crate) const X264_PARAMS: &str = "-x264-params scenecut=0:keyint=infinite";

/// The size for the filter `scale` that gives the shorter side of a picture this number of pixels.
pub(crate) fn size_with_shorter_side(side: u32) -> String {
    format!("'if(gt(iw,ih),-2,{side})':'if(gt(iw,ih),{side},-2)'")
}
