//! The `formation` command, which runs this simulator without the main one.

use std::process::ExitCode;

use super::Site;
use crate::{output::say, plants};

/// Options of the `formation` command.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Options {
    /// Number of seeds.
    #[arg(long, default_value_t = 10_000)]
    seeds: u64,
    /// First seed.
    #[arg(long, default_value_t = 1)]
    start: u64,
    /// Activate a planted bug; needs the feature `plants`.
    #[arg(long, value_name = "NAME")]
    plant: Option<String>,
    /// Print every event.
    #[arg(long)]
    trace: bool,
}

/// Runs the `formation` command.
pub(crate) fn run(options: &Options) -> ExitCode {
    if let Some(Err(problem)) = options.plant.as_deref().map(plants::plant) {
        say(&format!("{problem}\n"));
        return ExitCode::from(2);
    }
    let mut split = 0;
    for seed in (0..options.seeds).map(|it| options.start.wrapping_add(it)) {
        let mut site = Site::new(seed, options.trace);
        if let Err(violation) = site.run() {
            let (checker, what) = (violation.checker, violation.what);
            say(&format!("violation seed={seed} checker={checker} {what}\n"));
            return ExitCode::from(1);
        }
        split += u64::from(site.record.writes.len() > 1);
    }
    say(&format!(
        "seeds={} with_several_histories={split} violations=0\n",
        options.seeds
    ));
    ExitCode::SUCCESS
}
