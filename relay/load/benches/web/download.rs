//! `web.download`: throughput of downloads over HTTPS by h2load, from a relay and from nginx in turn.

use crate::{
    Failure, Outcome, Outcomes,
    node::{config, noise, threads},
    players::FILM,
    servers::Servers,
    stats::{median, rounded},
};
use http::Uri;
use serde_json::json;
use std::{process::Command, time::Instant};

/// Downloads of the film in one round, over four connections.
const DOWNLOADS: usize = 48;

const PROTOCOLS: [(&str, &[&str]); 2] =
    [("web.download.http1", &["--h1"]), ("web.download.http2", &[])];

pub(crate) fn run(quick: bool) -> Outcomes {
    let rounds = if quick { 3 } else { 9 };
    let serving = threads("service")?;
    let servers = serving.block_on(Servers::start(&noise(FILM, 5)))?;
    let relay = serving.block_on(servers.full_relay(config()))?;

    let mut outcomes = Vec::new();
    for (bench, options) in PROTOCOLS {
        let mut of_nginx = Vec::new();
        let mut of_relay = Vec::new();
        for _ in 0..rounds {
            of_nginx.push(megabytes_per_second(&servers.nginx.url, options)?);
            of_relay.push(megabytes_per_second(&relay.url, options)?);
        }

        // The speed of a virtual machine drifts, so only the two sides of one round are compared.
        let pairs = of_relay.iter().zip(&of_nginx);
        let mut ratios: Vec<_> = pairs.map(|(relay, nginx)| relay / nginx).collect();
        outcomes.push(Outcome {
            bench,
            value: rounded(median(&mut ratios)),
            unit: "x nginx",
            better: "higher",
            target: Some(1.3),
            detail: json!({ "relay_mb_s": of_relay, "nginx_mb_s": of_nginx }),
        });
    }

    serving.block_on(relay.stop())?;
    serving.block_on(servers.stop())?;
    Ok(outcomes)
}

fn megabytes_per_second(url: &Uri, options: &[&str]) -> Result<f64, Failure> {
    let mut command = Command::new("h2load");
    command.args(["--clients=4", &format!("--requests={DOWNLOADS}")]);
    command.args(options).arg(url.to_string());

    let began = Instant::now();
    let output = command.output().map_err(|error| {
        format!("h2load does not run: {error}; scripts/setup.sh --web installs it")
    })?;
    let seconds = began.elapsed().as_secs_f64();

    let bytes = DOWNLOADS * FILM;
    let report = String::from_utf8_lossy(&output.stdout);
    if !report.contains(&format!("({bytes}) data")) {
        return Err(format!("h2load did not get all bytes: {report}").into());
    }
    Ok((bytes as f64 / 1e6 / seconds).round())
}
