//! Tests of the worker over real sockets, against correct, dead, slow and faulty servers.

use super::{
    SECRET, at as peer,
    running::{TIMEOUT, TestWorker, descriptors, receive, send},
    server::{Server, ServerBehaviour},
};
use crate::{
    frame::FrameDecoder,
    outcome::{RequestKind, TurnMessageError, TurnOutcome},
    worker::{AllocationState, TurnCommand, TurnEvent},
};
use nsn_base::host::free_port;
use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex, OnceLock},
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream, UdpSocket},
    time::timeout,
};

type SharedServer = Arc<Mutex<Server>>;

fn shared_server(behaviour: ServerBehaviour) -> SharedServer {
    Arc::new(Mutex::new(Server::new(behaviour)))
}

/// A UDP server whose `responder` maps a datagram to its responses.
async fn udp(
    responder: impl Fn(&[u8], SocketAddr) -> Vec<Vec<u8>> + Send + Sync + 'static,
) -> SocketAddr {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let at = socket.local_addr().unwrap();
    tokio::spawn(async move {
        let mut buffer = [0; 4096];
        while let Ok((length, from)) = socket.recv_from(&mut buffer).await {
            for response in responder(&buffer[..length], from) {
                let _ = socket.send_to(&response, from).await;
            }
        }
    });
    at
}

async fn udp_of(server: &SharedServer) -> SocketAddr {
    let server = server.clone();
    udp(move |bytes, _| server.lock().unwrap().respond(bytes).into_iter().collect()).await
}

/// A TCP server that handles each connection with `serve`.
async fn tcp<F>(serve: impl Fn(TcpStream) -> F + Send + Sync + 'static) -> SocketAddr
where
    F: Future<Output = ()> + Send + 'static,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream));
        }
    });
    at
}

/// Reads a stream to its end, without a response.
async fn ignore(mut stream: TcpStream) {
    while matches!(stream.read(&mut [0; 100]).await, Ok(1..)) {}
}

/// A TCP server that sends `before` in front of each response.
async fn tcp_of(server: &SharedServer, before: &'static [u8]) -> SocketAddr {
    let server = server.clone();
    tcp(move |mut stream| {
        let server = server.clone();
        async move {
            let (mut decoder, mut buffer) = (FrameDecoder::default(), [0; 500]);
            loop {
                let Ok(length @ 1..) = stream.read(&mut buffer).await else { return };
                decoder.put(&buffer[..length]);
                let mut responses = Vec::new();
                while let Some(frame) = decoder.take().unwrap() {
                    responses.extend(server.lock().unwrap().respond(frame));
                }
                for response in responses {
                    // In two parts, as the network may deliver it.
                    let (first, second) = response.split_at(response.len() / 2);
                    stream.write_all(before).await.unwrap();
                    stream.write_all(first).await.unwrap();
                    stream.flush().await.unwrap();
                    stream.write_all(second).await.unwrap();
                }
            }
        }
    })
    .await
}

async fn wait_for_descriptors(condition: impl Fn(usize) -> bool) {
    let began = Instant::now();
    while !condition(descriptors()) {
        assert!(began.elapsed() < Duration::from_secs(20));
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Waits until the simulated server's state fulfils a condition.
async fn wait_until(server: &SharedServer, condition: impl Fn(&Server) -> bool) {
    let began = Instant::now();
    while !condition(&server.lock().unwrap()) {
        assert!(began.elapsed() < Duration::from_secs(20), "{:?}", server.lock().unwrap());
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

#[tokio::test]
async fn data_is_sent_and_the_allocation_released() {
    for transport in ["udp", "tcp"] {
        let server = shared_server(ServerBehaviour::default());
        let at =
            if transport == "udp" { udp_of(&server).await } else { tcp_of(&server, b"").await };
        let before = descriptors();
        let uri = format!("turn:{at}?transport={transport}");
        let mut running = TestWorker::start(&[uri], SECRET, |_| {}).await;
        let (relayed, socket) = running.wait_for_allocation().await;
        assert_eq!(relayed, peer("9.9.9.9:5000"));
        assert!(running.permit(&[peer("7.7.7.7:1").ip()]).await);
        for n in 0..100_u8 {
            send(&socket, peer("7.7.7.7:1"), &[n; 33]);
        }
        wait_until(&server, |server| server.relayed.len() == 100).await;
        let sent: Vec<u8> =
            server.lock().unwrap().relayed.iter().map(|(_, data)| data[0]).collect();
        assert_eq!(sent, (0..100).collect::<Vec<u8>>(), "{transport}");
        assert_eq!(running.metrics.bytes_sent.get(), 3300);
        running.stop().await;
        assert!(!server.lock().unwrap().allocated, "{transport}");
        drop(socket);
        // The test's own server may still hold one for a connection whose end it has not seen.
        assert!(descriptors() <= before + 1, "{transport}");
    }
}

/// Any host at a permitted address can make the server send such a frame.
#[tokio::test]
async fn oversized_tcp_frame_does_not_end_the_session() {
    const FRAME: [u8; 5004] = {
        let mut frame = [7; 5004];
        // Channel 0x4000, 5,000 bytes.
        frame[0] = 0x40;
        frame[1] = 0;
        frame[2] = 0x13;
        frame[3] = 0x88;
        frame
    };
    let server = shared_server(ServerBehaviour::default());
    let uri = format!("turn:{}?transport=tcp", tcp_of(&server, &FRAME).await);
    let mut running = TestWorker::start(&[uri], SECRET, |_| {}).await;
    running.wait_for_allocation().await;
    assert!(running.permit(&[peer("7.7.7.7:1").ip()]).await);
    assert_eq!(running.metrics.count_bad(TurnMessageError::Oversized), 3, "one for each response");
    running.stop().await;
}

#[tokio::test]
async fn corrected_credentials_are_used_at_once() {
    let server = shared_server(ServerBehaviour::default());
    let at = udp_of(&server).await;
    let mut path = None;
    let mut running = TestWorker::start(&[format!("turn:{at}")], "user\nwrong", |config| {
        path.clone_from(&config.credentials);
    })
    .await;
    running.wait_for_state(|state| state.last == Some(TurnOutcome::Unauthorized)).await;
    let requests = |server: &SharedServer| server.lock().unwrap().requests_by_method[&3];
    let before = requests(&server);
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert_eq!(requests(&server), before, "refused credentials are not repeated");
    std::fs::write(path.unwrap(), SECRET).unwrap();
    running.wait_for_allocation().await;
    running.stop().await;
}

#[tokio::test]
async fn data_is_received_from_permitted_addresses_only() {
    let server = shared_server(ServerBehaviour::default());
    let socket = Arc::new(UdpSocket::bind("127.0.0.1:0").await.unwrap());
    let client = Arc::new(OnceLock::new());
    let at = socket.local_addr().unwrap();
    tokio::spawn({
        let (socket, client, server) = (socket.clone(), client.clone(), server.clone());
        async move {
            let mut buffer = [0; 4096];
            loop {
                let (length, from) = socket.recv_from(&mut buffer).await.unwrap();
                let _ = client.set(from);
                let response = server.lock().unwrap().respond(&buffer[..length]);
                if let Some(response) = response {
                    socket.send_to(&response, from).await.unwrap();
                }
            }
        }
    });
    let mut running = TestWorker::start(&[format!("turn:{at}")], SECRET, |_| {}).await;
    let (_, relayed) = running.wait_for_allocation().await;
    assert!(running.permit(&[peer("7.7.7.7:1").ip()]).await);
    let client = *client.get().unwrap();
    let stranger = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    for (from, data) in [
        (&*socket, Server::data(peer("6.6.6.6:1"), b"no permission")),
        (&stranger, Server::data(peer("7.7.7.7:1"), b"not the server")),
        (&*socket, Server::data(peer("7.7.7.7:1"), b"hello")),
    ] {
        from.send_to(&data, client).await.unwrap();
    }
    assert_eq!(receive(&relayed).await, (peer("7.7.7.7:1"), b"hello".to_vec()));
    wait_until(&server, |server| !server.channels.is_empty()).await;
    socket.send_to(b"\x40\x00\x00\x05again", client).await.unwrap();
    assert_eq!(receive(&relayed).await, (peer("7.7.7.7:1"), b"again".to_vec()));
    assert_eq!(running.metrics.bytes_received.get(), 10);
    assert_eq!(running.metrics.count_bad(TurnMessageError::Unexpected), 1);
    assert_eq!(running.metrics.count_bad(TurnMessageError::WrongAddress), 1);
    running.stop().await;
}

#[tokio::test]
async fn full_queue_blocks_quic_until_drained() {
    use quinn::AsyncUdpSocket;
    use std::{future::poll_fn, io::ErrorKind};
    let server = shared_server(ServerBehaviour::default());
    let at = udp_of(&server).await;
    let mut running =
        TestWorker::start(&[format!("turn:{at}")], SECRET, |config| config.queue = 4).await;
    let (_, socket) = running.wait_for_allocation().await;
    assert!(running.permit(&[peer("7.7.7.7:1").ip()]).await);
    let transmit = |contents| quinn::udp::Transmit {
        destination: peer("7.7.7.7:1"),
        ecn: None,
        contents,
        segment_size: None,
        src_ip: None,
    };
    // The worker runs on this thread, so it does not run before the first await.
    let taken = (0..10).take_while(|_| socket.try_send(&transmit(&[1; 10])).is_ok()).count();
    assert_eq!(taken, 4);
    assert_eq!(socket.try_send(&transmit(&[1; 10])).unwrap_err().kind(), ErrorKind::WouldBlock);
    let mut poller = socket.clone().create_io_poller();
    let writable = timeout(TIMEOUT, poll_fn(|cx| poller.as_mut().poll_writable(cx)));
    writable.await.expect("the poller is woken").unwrap();
    socket.try_send(&transmit(&[1; 10])).unwrap();
    wait_until(&server, |server| server.relayed.len() == 5).await;
    running.stop().await;
    socket.try_send(&transmit(&[1; 10])).expect("dropped, as on a broken path");
    let writable = timeout(TIMEOUT, poll_fn(|cx| poller.as_mut().poll_writable(cx)));
    writable.await.expect("the poller is woken").unwrap();
}

#[tokio::test]
async fn faulty_udp_servers_are_skipped() {
    let other_socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let from_other_socket = udp(move |bytes, from| {
        other_socket.send_to(&Server::default().respond(bytes).unwrap(), from).unwrap();
        vec![]
    })
    .await;
    let resized = |length: fn(usize) -> usize| {
        let server = shared_server(ServerBehaviour::default());
        udp(move |bytes, _| {
            let Some(mut response) = server.lock().unwrap().respond(bytes) else { return vec![] };
            response.resize(length(response.len()), 0);
            vec![response]
        })
    };
    let stale = shared_server(ServerBehaviour { nonce_lifetime: 1, ..ServerBehaviour::default() });
    let redirector = shared_server(ServerBehaviour::default());
    let redirecting_server = udp_of(&redirector).await;
    redirector.lock().unwrap().behaviour.redirects_to = Some(redirecting_server);
    // No socket is open there, which the kernel reports.
    let closed_port = (Ipv4Addr::LOCALHOST, free_port()).into();
    let last = shared_server(ServerBehaviour::default());
    let servers = [
        closed_port,
        udp(|_, _| vec![]).await,
        from_other_socket,
        resized(|length| length - 4).await,
        resized(|_| 9000).await,
        udp(|_, _| vec![vec![0xff; 100]; 300]).await,
        redirecting_server,
        udp_of(&stale).await,
    ];
    let before = descriptors();
    let uris = servers.map(|at| format!("turn:{at}"));
    let mut running = TestWorker::start(&uris, SECRET, |config| {
        config.retry = Duration::from_secs(60);
    })
    .await;
    running.wait_for_state(|state| state.last == Some(TurnOutcome::StaleNonce)).await;
    assert_eq!(running.metrics.count_lost(TurnOutcome::Timeout), 6);
    assert_eq!(running.metrics.count_lost(TurnOutcome::Redirect), 1);
    assert_eq!(running.metrics.count_lost(TurnOutcome::StaleNonce), 1);
    for error in
        [TurnMessageError::WrongAddress, TurnMessageError::Malformed, TurnMessageError::Oversized]
    {
        assert!(running.metrics.count_bad(error) >= 1, "{error:?}");
    }
    // No socket of an abandoned server is left. The credentials file may be open for a moment.
    wait_for_descriptors(|open| open == before).await;
    running.stop().await;
    // If one of the servers is correct, it is found.
    let uris = [servers[1], servers[6], udp_of(&last).await].map(|at| format!("turn:{at}"));
    let mut running = TestWorker::start(&uris, SECRET, |_| {}).await;
    running.wait_for_allocation().await;
    running.stop().await;
}

#[tokio::test]
async fn faulty_tcp_servers_are_distinguished() {
    let closed_port = (Ipv4Addr::LOCALHOST, free_port()).into();
    let garbage = tcp(|mut stream| async move {
        let _ = stream.write_all(&[0xff; 4096]).await;
        let _ = stream.read(&mut [0; 100]).await;
    })
    .await;
    let endless = tcp(|mut stream| async move {
        // ChannelData that never completes.
        let _ = stream.write_all(b"\x40\x00\xff\xff").await;
        while stream.write_all(&[0; 1000]).await.is_ok() {}
    })
    .await;
    let hangs_up = tcp(|stream| async move { drop(stream) }).await;
    let silent = tcp(ignore).await;
    let before = descriptors();
    let servers = [closed_port, garbage, endless, hangs_up, silent];
    let uris = servers.map(|at| format!("turn:{at}?transport=tcp"));
    let last = uris.last().unwrap().parse().unwrap();
    let mut running = TestWorker::start(&uris, SECRET, |config| {
        config.timeout = Duration::from_millis(300);
        config.retry = Duration::from_secs(60);
    })
    .await;
    let is_complete = |state: &AllocationState| {
        state.server.as_ref() == Some(&last) && state.last == Some(TurnOutcome::Timeout)
    };
    running.wait_for_state(is_complete).await;
    assert_eq!(running.metrics.count_lost(TurnOutcome::Unreachable), 2);
    assert_eq!(running.metrics.count_lost(TurnOutcome::Malformed), 1);
    assert_eq!(running.metrics.count_lost(TurnOutcome::Timeout), 2);
    running.stop().await;
    // The test's own servers close their sockets when they notice.
    wait_for_descriptors(|open| open <= before).await;
}

#[tokio::test]
async fn redirect_is_followed() {
    let server = shared_server(ServerBehaviour::default());
    let to = udp_of(&server).await;
    let first =
        shared_server(ServerBehaviour { redirects_to: Some(to), ..ServerBehaviour::default() });
    let at = udp_of(&first).await;
    let mut running = TestWorker::start(&[format!("turn:{at}")], SECRET, |_| {}).await;
    running.wait_for_allocation().await;
    assert!(server.lock().unwrap().allocated);
    assert_eq!(running.metrics.count(RequestKind::Allocate, TurnOutcome::Redirect), 1);
    running.stop().await;
}

#[tokio::test]
async fn unwanted_allocation_is_released_and_recreated() {
    let server = shared_server(ServerBehaviour::default());
    let at = udp_of(&server).await;
    let mut running = TestWorker::start(&[format!("turn:{at}")], SECRET, |_| {}).await;
    let (relayed, _) = running.wait_for_allocation().await;
    running.commands.send(TurnCommand::SetWanted(false)).await.unwrap();
    assert_eq!(running.next().await, TurnEvent::Lost { relayed });
    assert!(!server.lock().unwrap().allocated);
    assert!(!running.permit(&[peer("7.7.7.7:1").ip()]).await, "there is no allocation");
    running.commands.send(TurnCommand::SetWanted(true)).await.unwrap();
    running.wait_for_allocation().await;
    running.stop().await;
}

#[tokio::test]
async fn unresolved_names_and_invalid_credentials_are_reported() {
    let uris = ["turn:nobody.invalid:1".to_owned()];
    let mut running = TestWorker::start(&uris, SECRET, |_| {}).await;
    running.wait_for_state(|state| state.last == Some(TurnOutcome::Unresolved)).await;
    running.stop().await;
    let mut running = TestWorker::start(&uris, "only a name", |_| {}).await;
    running.wait_for_state(|state| state.last == Some(TurnOutcome::Credentials)).await;
    running.stop().await;
}

#[tokio::test]
async fn shutdown_does_not_wait_for_the_server() {
    let silent = udp(|_, _| vec![]).await;
    let silent_tcp = tcp(ignore).await;
    for uri in [format!("turn:{silent}"), format!("turn:{silent_tcp}?transport=tcp")] {
        let running = TestWorker::start(&[uri], SECRET, |config| {
            config.retransmit = vec![crate::human_duration::HumanDuration(Duration::from_secs(10))];
            config.timeout = Duration::from_secs(10);
        })
        .await;
        let began = Instant::now();
        running.stop().await;
        assert!(began.elapsed() < Duration::from_secs(5));
    }
}
