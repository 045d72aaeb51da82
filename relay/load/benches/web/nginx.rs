//! nginx with the same film.

use crate::Failure;
use http::Uri;
use nsn_base::host::free_port;
use nsn_testnet::bench::process::Process;
use std::{
    fs,
    net::{Ipv4Addr, TcpStream},
    path::Path,
    process::{Command, Stdio},
    thread::sleep,
    time::{Duration, Instant},
};

/// A running nginx, killed when dropped.
pub(crate) struct Nginx {
    pub(crate) url: Uri,
    pub(crate) plain_url: Uri,
    process: Process,
}

impl Nginx {
    /// Serves the files in `folder`, which has `chain.pem` and `key.pem` too.
    pub(crate) fn start(folder: &Path, film: &str) -> Result<Self, Failure> {
        let (port, plain_port) = (free_port(), free_port());
        let config = folder.join("nginx.conf");
        let root = folder.display();
        let temporary: String = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
            .map(|name| format!("{name}_temp_path {root}/{name};\n"))
            .concat();
        // Without `multi_accept`, a busy nginx leaves new players waiting before its core is the limit.
        fs::write(
            &config,
            format!(
                "daemon off;\nmaster_process off;\npid {root}/nginx.pid;\n\
                 events {{ worker_connections 10000; multi_accept on; }}\n\
                 http {{\n{temporary}access_log off;\nsendfile on;\ntypes {{ video/mp4 mp4; }}\nkeepalive_requests 1000000000;\n\
                 server {{\nlisten 127.0.0.1:{port} ssl http2 backlog=4096;\nlisten 127.0.0.1:{plain_port};\nroot {root};\n\
                 ssl_protocols TLSv1.3;\nssl_certificate {root}/chain.pem;\n\
                 ssl_certificate_key {root}/key.pem;\n}}\n}}\n"
            ),
        )?;
        // Debian keeps it where the PATH of users does not lead.
        let program = ["/usr/sbin/nginx", "/usr/local/sbin/nginx"]
            .into_iter()
            .find(|program| Path::new(program).exists())
            .unwrap_or("nginx");
        let process = Command::new(program)
            .args(["-e", "stderr", "-c"])
            .arg(config)
            .stdout(Stdio::null())
            .spawn()
            .map_err(|error| {
                format!("nginx does not run: {error}; scripts/setup.sh --web installs it")
            })?;
        let url = format!("https://localhost:{port}/{film}").parse()?;
        let plain_url = format!("http://127.0.0.1:{plain_port}/{film}").parse()?;
        let nginx = Self { url, plain_url, process: Process(process) };
        let began = Instant::now();
        while TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_err() {
            if began.elapsed() > Duration::from_secs(10) {
                return Err("nginx does not listen".into());
            }
            sleep(Duration::from_millis(20));
        }
        Ok(nginx)
    }

    /// Id of its only process.
    pub(crate) fn id(&self) -> u32 {
        self.process.0.id()
    }
}
