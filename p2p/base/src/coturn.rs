//! For tests: a process of coturn, an independent STUN and TURN server.

use crate::host::free_port;
use std::{
    env, fs,
    io::{self, Write as _},
    path::PathBuf,
    process::Stdio,
    time::Duration,
};
use tokio::{
    net::TcpStream,
    process::{Child, Command},
    time::{sleep, timeout},
};

/// A coturn process on a free port of loopback, which ends when this is dropped.
pub struct Coturn {
    /// Its port, for UDP and TCP.
    pub port: u16,
    folder: PathBuf,
    _child: Child,
}

impl Coturn {
    /// Starts it with these further arguments, and waits until it listens. `None` if coturn is not
    /// installed, and `NSN_REQUIRE_NATLAB` does not require it.
    pub async fn start(args: &[&str]) -> io::Result<Option<Self>> {
        let port = free_port();
        let folder = env::temp_dir().join(format!("nsn-coturn-{}", rand::random::<u64>()));
        fs::create_dir(&folder)?;
        let child = Command::new("turnserver")
            .args(["-n", "--no-tls", "--no-dtls", "--no-cli", "--log-file", "stdout"])
            .args(["-L", "127.0.0.1", "-E", "127.0.0.1", "--allow-loopback-peers"])
            .args(["--lt-cred-mech", "--user", "user:pass", "--realm", "nsn"])
            .args(["--listening-port", &port.to_string()])
            .args(args)
            .arg("--pidfile")
            .arg(folder.join("pid"))
            .arg("--userdb")
            .arg(folder.join("turn.db"))
            .current_dir(&folder)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn();
        let coturn = match child {
            Ok(child) => Self { port, folder, _child: child },
            Err(error) => {
                fs::remove_dir(&folder)?;
                let missing = format!("turnserver (Debian package coturn) does not run: {error}");
                if env::var("NSN_REQUIRE_NATLAB").is_ok_and(|value| value == "1") {
                    return Err(io::Error::other(missing));
                }
                writeln!(io::stderr(), "SKIPPED, nothing was tested: {missing}")?;
                return Ok(None);
            }
        };
        fs::write(coturn.credentials(), "user\npass\n")?;
        // It takes a moment to listen, and does not report when it does.
        let is_listening = async {
            while TcpStream::connect(("127.0.0.1", port)).await.is_err() {
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(Duration::from_secs(60), is_listening).await?;
        Ok(Some(coturn))
    }

    /// Its URI for `udp` or `tcp`.
    pub fn uri(&self, transport: &str) -> String {
        format!("turn:127.0.0.1:{}?transport={transport}", self.port)
    }

    /// A file with credentials that it accepts.
    pub fn credentials(&self) -> PathBuf {
        self.folder.join("credentials")
    }
}

impl Drop for Coturn {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.folder);
    }
}
