//! Tests of the players with a server on loopback.

use crate::{
    args::{Args, Command},
    players::run,
};
use bytes::Bytes;
use clap::Parser;
use http::{Request, Response};
use http_body_util::Full;
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto::Builder,
};
use rustls::{ServerConfig, pki_types::PrivatePkcs8KeyDer};
use serde_json::Value;
use std::sync::Arc;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpListener,
};
use tokio_rustls::TlsAcceptor;

const FILM: usize = 16 * 1024 * 1024;

async fn answer(request: Request<Incoming>) -> http::Result<Response<Full<Bytes>>> {
    let range = request.headers()["range"].to_str().unwrap();
    let from: usize = range.strip_prefix("bytes=").unwrap().trim_end_matches('-').parse().unwrap();
    let status = if request.uri().path() == "/film" { 206 } else { 404 };
    Response::builder().status(status).body(vec![7; FILM - from].into())
}

async fn serve(stream: impl AsyncRead + AsyncWrite + Unpin + 'static) {
    // Returns an error if the player leaves.
    let _ = Builder::new(TokioExecutor::new())
        .serve_connection(TokioIo::new(stream), service_fn(answer))
        .await;
}

/// Runs `nsn-load play` on a server with a film at `path`, half of the players over HTTPS. Returns the
/// summary.
async fn play(path: &str, options: &str) -> Value {
    let folder = tempfile::tempdir().unwrap();
    let ca = folder.path().join("ca.pem");
    let made = rcgen::generate_simple_self_signed(vec!["localhost".to_owned()]).unwrap();
    std::fs::write(&ca, made.cert.pem()).unwrap();
    let key = PrivatePkcs8KeyDer::from(made.signing_key.serialize_der());
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let mut tls = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![made.cert.der().clone()], key.into())
        .unwrap();
    tls.alpn_protocols = vec![b"h2".to_vec()];
    let acceptor = TlsAcceptor::from(Arc::new(tls));
    let plain = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let secure = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let ports = [&plain, &secure].map(|listener| listener.local_addr().unwrap().port());
    tokio::spawn(async move {
        while let Ok((stream, _)) = plain.accept().await {
            tokio::spawn(serve(stream));
        }
    });
    tokio::spawn(async move {
        while let Ok((stream, _)) = secure.accept().await {
            let acceptor = acceptor.clone();
            tokio::spawn(async move { serve(acceptor.accept(stream).await.unwrap()).await });
        }
    });
    let line = format!(
        "nsn-load play --url http://127.0.0.1:{}/{path} --url https://localhost:{}/{path} --ca {} {options}",
        ports[0],
        ports[1],
        ca.display()
    );
    let Command::Play(play) = Args::parse_from(line.split(' ')).command;
    let mut out = Vec::new();
    run(play, &mut out).await.unwrap();
    serde_json::from_str(String::from_utf8(out).unwrap().lines().last().unwrap()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn players_read_no_more_than_they_play() {
    let seen = play("film", "--players 4 --ramp 0 --rate 8 --buffer 1 --duration 2").await;
    assert_eq!((&seen["failed"], &seen["stalls"]), (&0.into(), &0.into()), "{seen}");
    let [least, most] = ["min", "max"].map(|of| seen["bytes_each"][of].as_f64().unwrap());
    // The buffer, 1 MB for each second, a last read of up to 0.42 MB, and time for a late timer.
    assert!(least >= 1_048_576.0 && most <= 4_000_000.0, "{seen}");
}

#[tokio::test(flavor = "multi_thread")]
async fn players_seek_and_leave_without_stalls() {
    let seen = play("film", "--players 12 --ramp 0 --act-every 0.5 --duration 4").await;
    assert_eq!((&seen["failed"], &seen["stalls"]), (&0.into(), &0.into()), "{seen}");
    assert!(seen["first_byte_ms"]["count"].as_u64() > Some(12), "{seen}");
    assert!(seen["seek_first_byte_ms"]["count"].as_u64() >= Some(1), "{seen}");
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_film_fails_each_player() {
    let seen = play("nothing", "--players 4 --ramp 0 --rate 0 --duration 1").await;
    assert_eq!(seen["failed"], 4);
    assert!(seen["failures"]["404"].as_u64() >= Some(4), "{seen}");
}
