//! `web.first_frame` and `web.seek`: how long a viewer waits for a picture, in headless Chromium.
//!
//! There are 20 ms in each direction between browser and server, and again between relay and
//! super-node, and 80 Mbit/s. nginx serves the same film over the same path. Each film is played over a
//! new connection.

use crate::{
    Failure, Outcome, Outcomes,
    browser::{Browser, Film, Times},
    delay::{DELAY, TcpPath},
    node::{config, threads},
    servers::Servers,
    stats::{median, rounded},
};
use http::Uri;
use nsn_load::{DelayProxy, LinkProfile};
use nsn_relay::Source;
use serde_json::json;
use std::{fs, process::Command};

/// Arguments of ffmpeg for a film of a minute: 20 Mbit/s, 720p, and a complete picture every 2 s.
const FILM: &str = "-v error -f lavfi -i testsrc2=s=1280x720:r=25 -t 60 -pix_fmt yuv420p -c:v libx264 \
    -preset ultrafast -g 50 -b:v 20M -minrate 20M -maxrate 20M -bufsize 2M -x264-params nal-hrd=cbr \
    -movflags +faststart";

/// Maximum times relative to nginx: from the cache, from the super-node, and through the service worker.
const TARGETS: [f64; 3] = [1.1, 3.0, 1.27];

/// Measured rounds, also with `--quick`. Single seeks differ widely: the median of three can be twice as long.
const ROUNDS: usize = 11;

pub(crate) fn run(_quick: bool) -> Outcomes {
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("film.mp4");
    let made = Command::new("ffmpeg").args(FILM.split_whitespace()).arg(&file).status();
    let made = made.map_err(|error| {
        format!("ffmpeg does not run: {error}; scripts/setup.sh --web installs it")
    })?;
    if !made.success() {
        return Err("ffmpeg cannot make the film; see its messages above".into());
    }
    let film = fs::read(file)?;
    threads("service")?.block_on(measure(&film))
}

async fn measure(film: &[u8]) -> Outcomes {
    let servers = Servers::start(film).await?;
    let far = DelayProxy::start(servers.origin.address.socket, LinkProfile::delay(DELAY))?;
    let source = Source { addrs: vec![far.addr()], ..servers.origin.source() };
    let full = servers.full_relay(config()).await?;
    let mut browser = Browser::start().await?;
    let mut times: [Vec<Times>; 4] = Default::default();
    for round in 0..=ROUNDS {
        // The worker keeps manifests, so each round has an id of its own for the same bytes.
        let content = servers.publish_as(&format!("video/mp4;round={round}")).await?;
        full.relay.fill_cache(&[content.into()]).await?;
        let empty = servers.relay(config(), source.clone()).await?;
        let mut measured = Vec::new();
        for url in [&servers.nginx.url, &full.url, &empty.url] {
            let (_path, base) = path_to(url).await?;
            measured
                .push(browser.play(Film::Plain { url: format!("{base}{}", url.path()) }).await?);
        }
        let (_path, relay) = path_to(&full.url).await?;
        measured.push(browser.play(Film::Verified { relay, id: content.to_string() }).await?);
        empty.stop().await?;
        // The first round warms up the browser.
        if round > 0 {
            times.iter_mut().zip(measured).for_each(|(times, new)| times.push(new));
        }
    }
    drop(browser);
    full.stop().await?;
    servers.stop().await?;
    let names = [
        ["web.first_frame.hit", "web.first_frame.miss", "web.first_frame.verified"],
        ["web.seek.hit", "web.seek.miss", "web.seek.verified"],
    ];
    let values: [fn(&Times) -> f64; 2] = [|times| times.first_frame_ms, |times| times.seek_ms];
    let mut outcomes = Vec::new();
    for (names, value) in names.into_iter().zip(values) {
        let [nginx, hit, miss, verified] =
            times.each_ref().map(|times| median(&mut times.iter().map(value).collect::<Vec<_>>()));
        for ((bench, ms), target) in names.into_iter().zip([hit, miss, verified]).zip(TARGETS) {
            outcomes.push(Outcome {
                bench,
                value: rounded(ms / nginx),
                unit: "x nginx",
                better: "lower",
                target: Some(target),
                detail: json!({ "ms": rounded(ms), "nginx_ms": rounded(nginx) }),
            });
        }
    }
    Ok(outcomes)
}

/// A new path to the server of a URL, and the server's address on it.
async fn path_to(url: &Uri) -> Result<(TcpPath, String), Failure> {
    let path = TcpPath::to(url.port_u16().ok_or("no port")?).await?;
    let base = format!("https://localhost:{}", path.port);
    Ok((path, base))
}
