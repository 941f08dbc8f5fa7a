//! `tresor restore`, by this process or by a worker.

mod all_of;
mod cluster;
mod home;
mod limits;
mod mass;
mod plan;
use tresor_cli_base::app::App;
use tresor_cli_base::args::RestoreArgs;
use tresor_cli_base::error::CliError;
use tresor_cli_base::screen::Answer;

pub(crate) mod qemu_options;
mod several;

pub async fn run(app: &App, args: &RestoreArgs) -> Result<Answer, CliError> {
    if args.machine.start_now && args.limit.limit_download.is_some() {
        app.screen
            .say("warning: --limit-download does not apply to --start-now, because the running VM waits for its reads");
    }
    let [point] = args.points.as_slice() else {
        return several::run(app, args).await;
    };
    if args.at.is_some() || args.last_clean {
        return Err(CliError::usage_hint(
            "--at and --last-clean go with several items",
            "name the point of one item with ITEM@TIME, or by its id",
        ));
    }
    // This process can restore several named disks, and list all damage. But only the node knows an item's own disks.
    let is_read_here = args.to.is_some()
        && args.machine.machine.is_none()
        && args.machine.provider.is_none()
        && (args.dry_run || args.allow_damage || args.disks.len() > 1);
    if app.node_of_home().is_some() && is_read_here {
        return Box::pin(home::run(app, args, point)).await;
    }
    match app.cluster()? {
        Some(cluster) => Box::pin(cluster::run(app, &cluster, args, point)).await,
        None => Box::pin(home::run(app, args, point)).await,
    }
}

fn warn_suspect(app: &App, why: &str) {
    if !why.is_empty() {
        app.screen
            .say(&format!("warning: {}", tresor_vocabulary::human::plain(why)));
    }
}
