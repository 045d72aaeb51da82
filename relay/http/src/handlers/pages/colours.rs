//! The picture of a film without a poster.

use nsn_relay::ContentId;

/// Circles on a gradient as SVG. Colours and places follow from the id, so each node draws the same.
pub(super) fn picture(id: ContentId) -> String {
    let [hue, turn, places @ ..] = id.0.0.map(u32::from);
    let (from, to) = (hue * 360 / 256, hue * 360 / 256 + 30 + turn / 5);
    let circle = |(at, [x, y, radius]): (u32, &[u32; 3])| {
        let (x, y, radius) = (at * 55 + x / 5, y * 90 / 256, 22 + radius / 10);
        format!(r#"<circle cx="{x}" cy="{y}" r="{radius}"/>"#)
    };
    let circles: String = (0..3).zip(places.as_chunks().0).map(circle).collect();
    format!(
        r##"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 160 90" width="640" height="360">
<linearGradient id="g" x2="1" y2="1"><stop stop-color="hsl({from},60%,40%)"/><stop offset="1" stop-color="hsl({to},55%,24%)"/></linearGradient>
<path fill="url(#g)" d="M0 0h160v90H0z"/><g fill="#fff" fill-opacity=".11">{circles}</g></svg>
"##
    )
}
