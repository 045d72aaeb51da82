//! The smallest node that can carry the video network. Each statement about it has the word `video`.

mod chain_spec;
mod greeter;
mod service;

use sc_cli::SubstrateCli;

#[derive(clap::Parser)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,

    #[command(flatten)]
    run: sc_cli::RunCmd,

    #[command(flatten)]
    video: nsn_service::Args,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Write the chain specification.
    #[allow(deprecated, reason = "zombienet uses this command")]
    BuildSpec(sc_cli::BuildSpecCmd),
}

impl SubstrateCli for Cli {
    fn impl_name() -> String {
        "Example node".into()
    }

    fn impl_version() -> String {
        env!("CARGO_PKG_VERSION").into()
    }

    fn description() -> String {
        env!("CARGO_PKG_DESCRIPTION").into()
    }

    fn author() -> String {
        "the NSN developers".into()
    }

    fn support_url() -> String {
        "the issue tracker of its repository".into()
    }

    fn copyright_start_year() -> i32 {
        2026
    }

    fn load_spec(&self, id: &str) -> Result<Box<dyn sc_service::ChainSpec>, String> {
        Ok(Box::new(chain_spec::load(id)?))
    }
}

fn main() -> sc_cli::Result<()> {
    let cli = Cli::from_args();

    match &cli.command {
        Some(Command::BuildSpec(command)) => cli
            .create_runner(command)?
            .sync_run(|config| command.run(config.chain_spec, config.network)),
        None => cli
            .create_runner(&cli.run)?
            .run_node_until_exit(async |config| Ok(service::start(config, &cli.video)?)),
    }
}
