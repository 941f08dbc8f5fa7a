//! `tresor provider …`, and what standalone commands ask of providers directly.

use std::io::Write as _;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};

use serde::Serialize;
use serde_json::json;
use tresor_cli_base::app::App;
use tresor_cli_base::args::{ProviderAddArgs, ProviderCheckArgs, ProviderVerb};
use tresor_cli_base::confirm::confirm;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::exit::Code;
use tresor_cli_base::screen::{Answer, Screen};
use tresor_proto::v1::{self, ListProvidersRequest};
use tresor_vocabulary::human::{self, Table};
use tresor_worker::home::host_name;
use tresor_worker::provider::check::{self, Operator};
use tresor_worker::provider::protocol::{ListedMachine, ProviderError};
use tresor_worker::provider::session::Session;
use tresor_worker::provider::{config, rbd};

pub async fn run(app: &App, verb: ProviderVerb) -> Result<Answer, CliError> {
    match verb {
        ProviderVerb::Add(args) => add(app, &args).await,
        ProviderVerb::List => list(app).await,
        ProviderVerb::Check(args) => check(app, &args).await,
        ProviderVerb::Rbd => rbd::serve()
            .map(|()| Answer::text(String::new()))
            .map_err(CliError::file("answer", "the guard")),
    }
}

async fn add(app: &App, args: &ProviderAddArgs) -> Result<Answer, CliError> {
    let (host, name) = (app.host(), &args.provider);
    if !tresor_vocabulary::ids::is_name(name) {
        return Err(CliError::usage(
            "a provider's name has 2 to 50 letters, digits and hyphens",
        ));
    }
    let text = config::file_text(&args.program, &args.settings)?;
    let path = host.providers.join(format!("{name}.toml"));
    let is_new = std::fs::read_to_string(&path).ok().as_ref() != Some(&text);
    if is_new && path.exists() {
        let hint = format!("edit or remove {}", path.display());
        return Err(CliError::usage_hint(
            format!("this host has provider {name} with other settings"),
            hint,
        ));
    }
    if is_new {
        let write = || {
            std::fs::DirBuilder::new()
                .recursive(true)
                .mode(0o755)
                .create(&host.providers)?;
            let mut file = std::fs::File::options()
                .write(true)
                .create_new(true)
                .mode(0o644)
                .open(&path)?;
            file.write_all(text.as_bytes())?;
            file.sync_all()
        };
        write().map_err(CliError::file("write", "the provider's file, which needs root"))?;
    }
    let reached = async { Session::start(&host, name).await?.reach_platform().await };
    if let Err(error) = Box::pin(reached).await {
        if is_new {
            std::fs::remove_file(&path).map_err(CliError::file("remove", "the file of the failed provider"))?;
        }
        return Err(error.into());
    }
    Ok(app.screen.answer(&json!({"provider": name, "file": path}), || {
        format!(
            "provider {name} reaches its platform; this host's worker finds {} within ten seconds",
            path.display()
        )
    }))
}

/// Lists the machines of this host's providers. `protected` has `PROVIDER:MACHINE` texts.
pub(crate) async fn list_here(
    app: &App,
    protected: &[&str],
) -> Vec<(String, Result<Vec<ListedMachine>, ProviderError>)> {
    let (host, mut all) = (app.host(), Vec::new());
    for name in config::all(&host.providers).into_keys() {
        let own = protected
            .iter()
            .filter_map(|text| Some(text.strip_prefix(&name)?.strip_prefix(':')?.to_owned()))
            .collect();
        let listed = async { Session::start(&host, &name).await?.list(own).await }.await;
        all.push((name, listed));
    }
    all
}

async fn list(app: &App) -> Result<Answer, CliError> {
    let providers = match app.cluster()? {
        Some(cluster) => {
            cluster
                .list_providers(ListProvidersRequest {})
                .await
                .doing(|| String::from("could not list the providers"))?
                .providers
        }
        None => list_here(app, &[])
            .await
            .into_iter()
            .map(|(name, listed)| v1::Provider {
                name,
                workers: vec![host_name()],
                machines: listed.as_ref().ok().map(|machines| machines.len() as u32),
                errors: Vec::from_iter(listed.err().map(|error| error.text())),
            })
            .collect(),
    };
    let rows = providers
        .iter()
        .map(|it| json!({"provider": it.name, "workers": it.workers, "machines": it.machines, "errors": it.errors}));
    Ok(app.screen.answer(&json!({"providers": Vec::from_iter(rows)}), || {
        if providers.is_empty() {
            return format!(
                "no providers; a worker gets one with a file NAME.toml in {}",
                app.host().providers.display()
            );
        }
        let (mut table, mut errors) = (Table::new(&["provider", ">machines", "workers"]), String::new());
        for provider in &providers {
            table.row([
                provider.name.clone(),
                provider
                    .machines
                    .map_or(String::from("?"), |count| human::count(count.into())),
                provider.workers.join(", "),
            ]);
            errors.extend(
                provider
                    .errors
                    .iter()
                    .map(|error| format!("\nwarning: {}", human::plain(error))),
            );
        }
        table.render() + &errors
    }))
}

#[derive(Serialize)]
struct RuleOutput {
    rule: &'static str,
    failure: Option<String>,
}

struct Terminal<'a> {
    screen: &'a Screen,
    rules: Vec<RuleOutput>,
}

impl Operator for Terminal<'_> {
    fn report(&mut self, rule: &'static str, failure: Option<&str>) {
        if !self.screen.is_json() {
            // The exit code has the result, too.
            let _ = self
                .screen
                .print_line(&failure.map_or(format!("ok      {rule}"), |why| {
                    format!("FAILED  {rule}: {}", human::plain(why))
                }));
        }
        self.rules.push(RuleOutput {
            rule,
            failure: failure.map(str::to_owned),
        });
    }

    fn ask(&mut self, task: &str) -> bool {
        self.screen
            .say(&format!("please {}; then press Enter", human::plain(task)));
        matches!(std::io::stdin().read_line(&mut String::new()), Ok(1..))
    }
}

async fn check(app: &App, args: &ProviderCheckArgs) -> Result<Answer, CliError> {
    let ProviderCheckArgs { provider, machine, yes } = args;
    confirm(
        &app.screen,
        *yes,
        &human::plain(&format!(
            "The check overwrites the disks of {provider}:{machine}. Continue?"
        )),
    )?;
    let mut terminal = Terminal {
        screen: &app.screen,
        rules: Vec::new(),
    };
    let (_signals, stop) = app.signals()?;
    Box::pin(check::run(&app.host(), provider, machine, &mut terminal, &stop)).await?;
    if stop.is_cancelled() {
        return Err(CliError::Interrupted);
    }
    let passed = terminal.rules.iter().all(|rule| rule.failure.is_none());
    let shown = json!({"provider": provider, "passed": passed, "rules": terminal.rules});
    let text = || {
        format!(
            "provider {provider} {} the check",
            if passed { "passed" } else { "failed" }
        )
    };
    Ok(app.screen.answer(&shown, text).with_code_if(!passed, Code::Failed))
}
