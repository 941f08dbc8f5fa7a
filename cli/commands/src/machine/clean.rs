//! `tresor worker clean` and `tresor worker hook` remove Tresor's dirty bitmaps from this host's VMs and images.

use std::io::Read as _;
use std::path::Path;

use tresor_cli_base::app::App;
use tresor_cli_base::args::WorkerCleanArgs;
use tresor_cli_base::error::CliError;
use tresor_cli_base::exit::Code;
use tresor_cli_base::screen::Answer;
use tresor_proto::v1::Item;
use tresor_vocabulary::human;
use tresor_worker::WorkerError;
use tresor_worker::live::bare_qemu::BareQemu;
use tresor_worker::live::bitmap_cleanup::{BitmapSelector, Cleanup};
use tresor_worker::live::domain::Domain;
use tresor_worker::live::hypervisor::{Hypervisor, VmRunState};
use tresor_worker::live::{Bitmaps, LiveError};
use tresor_worker::provider::session::Session;

pub async fn run(app: &App, args: &WorkerCleanArgs) -> Result<Answer, CliError> {
    let mut cleanup = Cleanup::default();
    let libvirt = || {
        app.settings
            .machines
            .or_system()
            .hypervisor()
            .ok_or(WorkerError::from(LiveError::Off))
    };
    if args.all {
        let cleaned = cleanup.host(&libvirt()?).await;
        cleaned.map_err(|error| WorkerError::from(LiveError::from(error)))?;
    }
    if let Some(name) = &args.machine {
        let libvirt = libvirt()?;
        let machine = super::here(&libvirt, name).await?;
        // Only QEMU knows all bitmaps, so query it regardless of the settings.
        cleanup
            .machine(&libvirt, Bitmaps::Auto, machine, BitmapSelector::All)
            .await;
    }
    if let Some(socket) = &args.qmp {
        let bare = BareQemu::new(socket);
        if matches!(bare.state(bare.machine()).await, Ok(VmRunState::Off)) {
            let nobody = format!("no QEMU runs at {}", socket.display());
            return Err(CliError::usage_hint(nobody, "name the images of a VM that is off"));
        }
        cleanup
            .machine(&bare, Bitmaps::Auto, bare.machine(), BitmapSelector::All)
            .await;
    }
    for image in &args.images {
        let image = image.canonicalize().map_err(CliError::file("find", image))?;
        let mut magic = [0; 4];
        let read = std::fs::File::open(&image).and_then(|mut file| file.read_exact(&mut magic));
        match read.is_ok() && magic != *b"QFI\xfb" {
            true => app.screen.note(&format!(
                "{} is no qcow2 image, so it holds no bitmaps",
                image.display()
            )),
            false => cleanup.image(&image, BitmapSelector::All).await,
        }
    }
    Ok(answer(app, &cleanup))
}

pub async fn hook(app: &App) -> Result<Answer, CliError> {
    let mut text = String::new();
    std::io::stdin()
        .read_to_string(&mut text)
        .map_err(CliError::file("read", "the VM's definition"))?;
    let domain = Domain::parse(&text).map_err(|error| WorkerError::from(LiveError::from(error)))?;
    let mut cleanup = Cleanup::default();
    cleanup.obstacles(&domain).await;
    Ok(answer(app, &cleanup))
}

fn answer(app: &App, cleanup: &Cleanup) -> Answer {
    for why in &cleanup.failed {
        app.screen
            .say(&format!("error: could not clean up: {}", human::plain(why)));
    }
    let text = || match (&cleanup.removed[..], &cleanup.failed[..]) {
        ([], []) => String::from("found no bitmap and no checkpoint of Tresor"),
        (removed, _) => {
            let lines = removed.iter().map(|what| format!("removed {}", human::plain(what)));
            lines.collect::<Vec<_>>().join("\n")
        }
    };
    app.screen
        .answer(cleanup, text)
        .with_code_if(!cleanup.failed.is_empty(), Code::Failed)
}

/// Removes an unprotected item's bitmaps in standalone mode. The worker may never run again, and it cannot discover QEMU without libvirt.
pub async fn after_unprotect(app: &App, item: &Item) {
    let (Some(spec), Ok(id)) = (
        item.spec.as_ref().and_then(|spec| spec.machine.as_ref()),
        item.id.parse(),
    ) else {
        return;
    };
    if let Some((provider, machine)) = spec.provider.split_once(':') {
        let forgotten = async {
            Session::start(&app.host(), provider)
                .await?
                .forget_item(machine, id, None)
                .await
        };
        for why in forgotten
            .await
            .unwrap_or_else(|error| vec![format!("the machine may keep a snapshot: {}", error.message)])
        {
            app.screen.say(&format!("warning: {}", human::plain(&why)));
        }
    }
    if spec.offered || !spec.provider.is_empty() {
        return;
    }
    let (machines, bare) = (app.settings.machines.of_home(), BareQemu::new(Path::new(&spec.qmp)));
    let libvirt = machines.hypervisor();
    let (hypervisor, machine): (&dyn Hypervisor, _) = match (&libvirt, spec.uuid.parse()) {
        (Some(libvirt), Ok(machine)) => (libvirt, machine),
        (None, Ok(_)) => {
            return app
                .screen
                .say("warning: the VM may keep a bitmap; `tresor worker clean --machine NAME` removes it");
        }
        (_, Err(_)) => (&bare, bare.machine()),
    };
    // A deleted VM has no bitmaps.
    if hypervisor.domain(machine).await.is_err() {
        return;
    }
    let mut cleanup = Cleanup::default();
    cleanup
        .machine(
            hypervisor,
            machines.bitmaps(),
            machine,
            BitmapSelector::OfItem(id, None),
        )
        .await;
    for why in cleanup.failed {
        app.screen.say(&format!(
            "warning: could not remove {}; run `tresor worker clean` as root",
            human::plain(&why)
        ));
    }
}
