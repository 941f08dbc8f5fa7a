//! `tresor setup`.

use std::net::ToSocketAddrs as _;
use std::path::Path;
use std::time::{Duration, Instant};

use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::args::{HostRole, PORT, SetupArgs};
use tresor_cli_base::cluster::SavedLogin;
use tresor_cli_base::config::read_text;
use tresor_cli_base::confirm::confirm;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::exit::Code;
use tresor_cli_base::screen::Answer;
use tresor_proto::token::JoinToken;
use tresor_worker::home::host_name;
use tresor_worker::nfs;
use zeroize::Zeroizing;

use super::apply::{self, Installer};
use super::choices::{Choices, ConsoleTls, check_word};
use super::console_access::ConsoleAccess;
use super::doctor::{self, Report};
use super::plan::{self, Bootstrap};
use super::step::Step;
use super::system::{self, System};
use super::unit::Unit;
use super::{HOME, USER};

/// How long services that have just started may take to pass their checks. After a reboot, a worker's registration may wait 25 seconds.
const SETTLE_TIME: Duration = Duration::from_secs(40);

#[derive(Serialize)]
struct SetupOutput {
    roles: Vec<HostRole>,
    rights: Vec<String>,
    steps: Vec<String>,
    changed: bool,
    ca_fingerprint: Option<String>,
    /// A dry run has none.
    doctor: Option<Report>,
    /// Only if this run names the role.
    console: Option<ConsoleAccess>,
}

pub(crate) async fn run(app: &App, args: SetupArgs) -> Result<Answer, CliError> {
    let system = System::open()?;
    let _lock = apply::lock()?;
    let name = args.name.clone().unwrap_or_else(host_name);
    let address = args
        .address
        .clone()
        .unwrap_or_else(|| format!("{}:{PORT}", host_name()));
    check_word(&name).and(check_word(&address))?;
    let mut choices = plan::recorded(&system)?.unwrap_or_default().with(&args, &address)?;
    choices.nfs |= choices.restore_dirs.iter().any(|directory| nfs::is_on_nfs(directory));
    let bootstrap = args.init.as_ref().map_or(Bootstrap::Never, |_| Bootstrap::Asked);
    plan::check(&choices, &system, bootstrap)?;
    let units = match args.only {
        true => args
            .roles
            .iter()
            .flat_map(|role| Unit::of_role(*role))
            .copied()
            .collect(),
        false => Unit::ALL.to_vec(),
    };
    let mut steps = plan::steps(&choices, &system, bootstrap);
    steps.retain(|step| step.serves(&units));
    plan::check_port(&system, &steps, &address)?;
    check_new_coordinator(app, &args, &steps, &address)?;
    check_certificate(&choices, &steps)?;
    let mut output = SetupOutput {
        roles: choices.roles.iter().copied().collect(),
        rights: choices.rights(),
        steps: steps.iter().map(Step::action).collect(),
        changed: !args.dry_run && !steps.is_empty(),
        ca_fingerprint: None,
        doctor: None,
        console: None,
    };
    if args.dry_run {
        return Ok(app.screen.answer(&output, || plan_text(&output)));
    }

    let token = join_token(app, &args, &choices, &system, &steps)?;
    let joins = steps.iter().any(|step| matches!(step, Step::Join(_) | Step::Bootstrap));
    if !joins && (token.is_some() || args.name.is_some() || args.address.is_some()) {
        app.screen.note("note: nothing joins now, so token, name and address are unused; for a removed host, see \"Joining again\" in docs/operations/setup.md");
    }
    match args.yes {
        true => app.screen.note(&plan_text(&output)),
        false => app.screen.say(&plan_text(&output)),
    }
    confirm(&app.screen, args.yes || steps.is_empty(), "Apply this plan?")?;
    let installer = Installer {
        app,
        system: &system,
        choices: &choices,
        name,
        address: address.clone(),
        token,
    };
    for step in &steps {
        installer.apply(step).doing(|| format!("could not {}", step.action()))?;
    }

    let report = settled_report(&system, &units, output.changed).await?;
    output.ca_fingerprint = plan::fingerprint(&choices, &system);
    output.console = args
        .roles
        .contains(&HostRole::Console)
        .then(|| ConsoleAccess::of(app, &choices, &address));
    let access = output.console.as_ref().map(|console| format!("\n\n{}", console.text()));
    let advice = advice(&output, &steps) + &access.unwrap_or_default();
    let (text, passed) = (format!("\n{}{advice}", report.text()), report.passed);
    output.doctor = Some(report);
    Ok(app.screen.answer(&output, || text).with_code_if(!passed, Code::Failed))
}

/// A coordinator keeps its address, and a new cluster's token is shown once. So both are checked before anything changes.
fn check_new_coordinator(app: &App, args: &SetupArgs, steps: &[Step], address: &str) -> Result<(), CliError> {
    let bootstraps = steps.contains(&Step::Bootstrap);
    if (bootstraps || steps.contains(&Step::Join(Unit::Coordinator)))
        && let Err(error) = address.to_socket_addrs()
    {
        let problem = format!("the coordinator's address {address} cannot be used: {error}");
        return Err(CliError::usage_hint(
            problem,
            "name one that all hosts reach with --address HOST:PORT",
        ));
    }
    let home = &app.settings.home.value;
    match &args.init {
        Some(_) if home.starts_with(HOME) => Err(CliError::usage_hint(
            "the administrator's login must not be in the home of the services",
            "leave out --home and TRESOR_HOME",
        )),
        Some(name) if bootstraps && SavedLogin::names(home)?.contains(name) => Err(CliError::usage_hint(
            format!("you already have a login to a cluster {name}"),
            format!(
                "choose another name, or run `tresor logout {name}`; `tresor cluster restore` recovers a lost cluster"
            ),
        )),
        _ => Ok(()),
    }
}

/// A running console must not be restarted with files that it cannot read.
fn check_certificate(choices: &Choices, steps: &[Step]) -> Result<(), CliError> {
    let (Some(ConsoleTls::Files { certificate, key }), true) =
        (&choices.console_tls, steps.contains(&Step::WriteConsoleDropIn))
    else {
        return Ok(());
    };
    for file in [certificate, key].map(|path| path.to_string_lossy()) {
        system::run("runuser", &["-u", USER, "--", "test", "-r", &file]).map_err(|_| {
            CliError::usage_hint(
                format!("the user {USER} cannot read {file}"),
                "put it into /etc/tresor, with mode 0640 and the owner root:tresor",
            )
        })?;
    }
    Ok(())
}

/// Reads the token. A host that has joined needs none, and the worker of the first coordinator gets one through the login.
fn join_token(
    app: &App,
    args: &SetupArgs,
    choices: &Choices,
    system: &System,
    steps: &[Step],
) -> Result<Option<Zeroizing<String>>, CliError> {
    let joins = steps.iter().any(|step| matches!(step, Step::Join(_)));
    let has_login = choices.cluster.is_some() && args.join.is_none() && !steps.contains(&Step::Join(Unit::Coordinator));
    let text = match args.token_file.as_deref() {
        Some(path) if path == Path::new("-") => {
            let mut line = Zeroizing::new(String::new());
            std::io::stdin()
                .read_line(&mut line)
                .map_err(CliError::file("read", "standard input"))?;
            line
        }
        Some(path) if joins || path.exists() => read_text(path)?,
        _ if !joins || has_login => return Ok(None),
        _ if app.screen.can_ask() => Zeroizing::new(
            rpassword::prompt_password("Join token: ").map_err(CliError::file("ask on", "the terminal"))?,
        ),
        _ => Zeroizing::default(),
    };
    let Ok(token) = text.lines().next().unwrap_or_default().trim().parse::<JoinToken>() else {
        let hint = "create one with `tresor cluster join-token create --role worker` or its role coordinator, and use --token-file";
        return match joins {
            true => Err(CliError::usage_hint("this host needs a valid join token", hint)),
            false => Ok(None),
        };
    };
    if plan::fingerprint(&Choices::default(), system).is_some_and(|joined| joined != token.ca.to_string()) {
        return Err(CliError::usage_hint(
            "the token is of another cluster than the one that this host has joined",
            "to move a worker, start its service with that token (docs/operations/setup.md, \"Without setup\")",
        ));
    }
    Ok(Some(token.reveal()))
}

async fn settled_report(system: &System, units: &[Unit], has_changed: bool) -> Result<Report, CliError> {
    let deadline = Instant::now() + SETTLE_TIME;
    loop {
        let report = doctor::examine(system, units).await?;
        if !has_changed || !report.may_settle() || Instant::now() >= deadline {
            return Ok(report);
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

fn plan_text(output: &SetupOutput) -> String {
    if output.steps.is_empty() {
        return String::from("This host is set up; nothing changes.");
    }
    let list = |lines: &[String]| lines.iter().map(|line| format!("\n  - {line}")).collect::<String>();
    format!(
        "Plan:{}\nThe services run as the user {USER}, and may:{}",
        list(&output.steps),
        list(&output.rights)
    )
}

fn advice(output: &SetupOutput, steps: &[Step]) -> String {
    let joins = steps.iter().any(|step| matches!(step, Step::Join(_)));
    if steps.contains(&Step::LogIn) {
        format!(
            "\n\nThe cluster's CA fingerprint is {}.\n\
             Copy {HOME}/coordinator/cluster.key to a safe place, and then run `tresor cluster confirm-key`.\n\
             Without that key, you cannot recover a lost cluster.{}",
            output.ca_fingerprint.as_deref().unwrap_or_default(),
            match output.console {
                Some(_) => "",
                None =>
                    "\nNext: `tresor vault create main --store URL`, or `tresor setup console` to go on in a browser",
            }
        )
    } else if joins && output.roles.contains(&HostRole::Coordinator) {
        String::from("\n\nThis host has joined. Root can manage the cluster from here; try `tresor cluster status`.")
    } else if joins {
        String::from("\n\nThis host has joined. To manage the cluster from here, too, run `tresor login`.")
    } else if steps.contains(&Step::Enable(Unit::Node)) {
        format!(
            "\n\nRoot's commands now reach this node, unless root has a home of its own; then add --home {HOME}.\nNext: `tresor vault create main --store URL`"
        )
    } else {
        String::new()
    }
}
