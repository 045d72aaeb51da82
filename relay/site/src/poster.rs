//! The picture of a film without a poster.

use askama::Template;
use nsn_shard::content::ContentId;

/// Circles on a gradient as SVG. Colours and places follow from the id, so each node draws the same.
#[derive(Template)]
#[template(path = "poster.svg")]
pub struct Poster {
    first_hue: u32,
    last_hue: u32,
    circles: Vec<Circle>,
}

struct Circle {
    x: u32,
    y: u32,
    radius: u32,
}

impl Poster {
    /// The picture for a content.
    pub fn new(id: ContentId) -> Self {
        let [hue, turn, places @ ..] = id.0.0.map(u32::from);
        let circle = |(at, [x, y, radius]): (u32, &[u32; 3])| Circle {
            x: at * 55 + x / 5,
            y: y * 90 / 256,
            radius: 22 + radius / 10,
        };

        let first_hue = hue * 360 / 256;
        let circles = (0..3).zip(places.as_chunks().0).map(circle).collect();
        Self { first_hue, last_hue: first_hue + 30 + turn / 5, circles }
    }
}
