//! The sandbox in which a stranger's file is converted, made with bubblewrap.
//!
//! It has no network, no other processes, and of this machine's files only programs and libraries, one film and
//! one folder. The worker never opens a file in that folder, which a compromised ffmpeg could replace by a symbolic
//! link to the key. So the whole packer runs inside, and writes the film to its standard output.

use std::{
    env, io,
    path::{Path, PathBuf},
    process::Stdio,
};

use tokio::process::Command;

use super::Work;
use crate::{Error, content::steps::Capability, print_remark, upload::pack::ORIGINAL};

/// What the sandbox can read, where it exists. Debian reaches some libraries through `/etc/alternatives`.
const SYSTEM: [&str; 10] = [
    "/bin",
    "/etc/alternatives",
    "/etc/ld.so.cache",
    "/lib",
    "/lib64",
    "/usr/bin",
    "/usr/lib",
    "/usr/lib64",
    "/usr/local/bin",
    "/usr/local/lib",
];

const ISOLATION: &str =
    "--unshare-all --unshare-user --cap-drop ALL --new-session --die-with-parent";

/// Where ffmpeg is searched in the sandbox.
const SEARCH_PATH: &str = "/usr/local/bin:/usr/bin:/bin";

/// This program and its current folder in the sandbox.
const PROGRAM: &str = "/nsn-node";
const SCRATCH: &str = "/scratch";

/// Starts programs in a sandbox.
pub(super) struct Sandbox {
    /// This program.
    program: PathBuf,
}

impl Sandbox {
    /// Fails unless a sandbox works on this machine, and hides the key and the other films.
    pub(super) async fn new(args: &Work) -> Result<Self, Error> {
        for secret in [&args.key_file, &args.folder] {
            let path = secret.canonicalize()?;
            if let Some(shared) = SYSTEM.iter().find(|shared| path.starts_with(shared)) {
                return Err(Error::Usage(format!(
                    "ffmpeg could read {}: move it out of {shared}",
                    secret.display()
                )));
            }
        }

        let sandbox = Self { program: env::current_exe()? };
        sandbox.check(PROGRAM, "--version").await.map_err(|error| {
            Error::Usage(match error.kind() {
                io::ErrorKind::NotFound => "the upload worker needs a sandbox: install the package bubblewrap".into(),
                _ => format!("cannot start the sandbox, which needs user namespaces (see docs/upload-worker.md): {error}"),
            })
        })?;

        if args.convert {
            sandbox.check_ffmpeg().await?;
        }
        Ok(sandbox)
    }

    /// Fails unless the sandbox has an ffmpeg that converts ordinary films.
    async fn check_ffmpeg(&self) -> Result<(), Error> {
        for program in ["ffmpeg", "ffprobe"] {
            self.check(program, "-version").await.map_err(|error| {
                Error::Usage(format!("--convert needs {program} in /usr/bin or /usr/local/bin: install the package ffmpeg ({error})"))
            })?;
        }

        let ffmpeg = || {
            let mut bwrap = self.command();
            bwrap.arg("ffmpeg");
            bwrap
        };
        Capability::Encoding
            .require(ffmpeg())
            .await
            .map_err(|error| Error::Usage(error.to_string()))?;
        if let Err(error) = Capability::ToneMapping.require(ffmpeg()).await {
            print_remark(format_args!("warning: {error}. Until then, such films wait"));
        }
        Ok(())
    }

    /// The command `upload pack` for the file `original`. It can write only to `scratch`.
    pub(super) fn packer(&self, original: &Path, scratch: &Path) -> Command {
        let mut bwrap = self.command();
        bwrap.arg("--bind").arg(scratch).arg(SCRATCH);
        bwrap.arg("--ro-bind").arg(original).arg(Path::new(SCRATCH).join(ORIGINAL));
        bwrap.args(["--remount-ro", "/", "--chdir", SCRATCH, PROGRAM, "upload", "pack"]);
        bwrap
    }

    async fn check(&self, program: &str, option: &str) -> io::Result<()> {
        let output = self.command().args([program, option]).output().await?;
        if output.status.success() {
            return Ok(());
        }
        Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim()))
    }

    fn command(&self) -> Command {
        let mut bwrap = Command::new("bwrap");
        bwrap.env_clear().envs(env::var_os("PATH").map(|path| ("PATH", path)));
        bwrap.args(ISOLATION.split(' ')).args(["--setenv", "PATH", SEARCH_PATH]);

        for path in SYSTEM {
            bwrap.args(["--ro-bind-try", path, path]);
        }
        for device in ["/dev/null", "/dev/urandom"] {
            bwrap.args(["--dev-bind", device, device]);
        }
        bwrap.arg("--ro-bind").arg(&self.program).arg(PROGRAM);

        bwrap.stdin(Stdio::null()).kill_on_drop(true);
        bwrap
    }
}
