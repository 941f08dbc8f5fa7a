//! Every command of docs/getting-started/quick-start.md and of the readme does what the page says.

use std::net::TcpListener;
use std::path::Path;

use crate::common::{Ran, Site};

const QUICK_START: &str = "docs/getting-started/quick-start.md";
const README: &str = "README.md";

/// Blocks of code of a page: what stands behind their `sh`, and their lines.
fn blocks(page: &str) -> Vec<(String, String)> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(page);
    let page = std::fs::read_to_string(path).unwrap();
    let blocks: Vec<(String, String)> = page
        .split("\n```sh")
        .skip(1)
        .map(|block| {
            let (machine, rest) = block.split_once('\n').unwrap();
            let (lines, _) = rest.split_once("\n```").unwrap();
            (machine.trim().to_owned(), lines.to_owned())
        })
        .collect();
    assert!(blocks.len() >= 6, "the page is read wrong: {blocks:?}");
    blocks
}

/// What a page does on one machine.
fn on_one_machine(page: &str) -> String {
    let lines: Vec<String> = blocks(page)
        .into_iter()
        .filter(|(machine, lines)| machine.is_empty() && !lines.starts_with("make "))
        .map(|(_, lines)| lines)
        .collect();
    // A person needs a second between two backups; a vault by itself orders points by seconds.
    let slower = "tresor() { case \"$1\" in node) exec tresor \"$@\" ;; *) command tresor \"$@\" ;; esac\n\
                  if [ \"$1\" = backup ]; then sleep 1.1; fi; }";
    format!("{slower}\n{}\n", lines.join("\n"))
}

/// Runs a script as somebody who types it, in a home folder of their own.
fn run(site: &Site, script: &str) -> Ran {
    let bin = Path::new(env!("CARGO_BIN_EXE_tresor")).parent().unwrap().display();
    let mut command = site.command(&[]);
    let path = format!("{bin}:{}", std::env::var("PATH").unwrap());
    let envs: Vec<_> = command
        .get_envs()
        .filter(|(name, value)| value.is_none() && *name != "TRESOR_HOME")
        .map(|(name, _)| name.to_owned())
        .collect();
    command = std::process::Command::new("bash");
    for name in envs {
        command.env_remove(name);
    }
    let script = format!("trap 'kill $(jobs -p) 2>/dev/null || true; wait' EXIT\n{script}\n");
    command
        .args(["-euo", "pipefail", "-c", &script])
        .env("PATH", path)
        .env("HOME", site.path(""))
        .env_remove("XDG_DATA_HOME")
        .current_dir(site.path(""));
    let output = command.stdin(std::process::Stdio::null()).output().unwrap();
    Ran::new(&["the quick start"], output)
}

#[test]
fn a_first_backup_comes_back_and_schedules_are_set_up() {
    let site = Site::new();
    let ran = run(&site, &on_one_machine(QUICK_START));
    assert_eq!(ran.code, 0, "{ran}");
    assert!(!ran.stderr.contains("WARN"), "nobody is frightened: {ran}");
    for file in ["kit.txt", "restored.raw", "elsewhere.raw", "protection.html"] {
        assert!(site.path(file).is_file(), "{file}: {ran}");
    }
    assert!(
        ran.stdout
            .contains("1 of 2 protected items are as safe as their policies require"),
        "{ran}"
    );
}

#[test]
fn the_readme_backs_a_disk_up_has_it_back_and_protects_it_every_night() {
    let site = Site::new();
    let image: Vec<u8> = (0..3_000_000_u32).map(|at| (at % 251) as u8).collect();
    site.file("web.img", &image);
    // The page has an image that would need QEMU to be read.
    let script = on_one_machine(README).replace("web.qcow2", "web.img");
    let ran = run(&site, &format!("{script}tresor --json item show web >item.json\n"));
    assert_eq!(ran.code, 0, "{ran}");
    assert!(!ran.stderr.contains("WARN"), "nobody is frightened: {ran}");
    assert!(std::fs::read(site.path("restored.raw")).unwrap() == image, "{ran}");
    assert!(site.path("kit.txt").is_file(), "{ran}");
    assert_eq!(json(&site, "item.json")["policy"], "nightly", "{ran}");
}

fn json(site: &Site, name: &str) -> serde_json::Value {
    serde_json::from_slice(&std::fs::read(site.path(name)).unwrap()).unwrap()
}

/// A port that nobody listens at just now.
fn port() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.local_addr().unwrap().port()
}

/// Does what a page does on several machines, which are folders here, and writes what came of it: members.json and points.json.
fn on_several_machines(page: &str, site: &Site, adapt: impl Fn(String) -> String) -> Ran {
    let machines = ["c1", "c2", "c3"];
    let ports = machines.map(|_| port());
    let image: Vec<u8> = (0..3_000_000_u32).map(|at| (at % 251) as u8).collect();
    site.file("c1/web.img", image);
    // What would clash on one machine is said by options.
    let mut script = String::from(
        "tresor() { case \"$1 ${2-}\" in\n\
         'cluster init') command tresor \"$@\" --coordinator $machine ;;\n\
         'coordinator start') set -- \"$@\" --listen 127.0.0.1:$port --http 127.0.0.1:0\n\
           if [[ \"$*\" == *--join* ]]; then set -- \"$@\" --name $machine; fi; exec tresor \"$@\" ;;\n\
         'worker start') exec tresor \"$@\" --serve-address 127.0.0.1:$serve --no-metrics ;;\n\
         *) command tresor \"$@\" ;; esac; }\n",
    );
    script.push_str(&format!("serve={}\n", port()));
    for (machine, lines) in blocks(page).into_iter().filter(|(machine, _)| !machine.is_empty()) {
        let at = machines.iter().position(|name| *name == machine).unwrap();
        script.push_str(&format!(
            "machine={machine}; port={}; mkdir -p ~/{machine}; cd ~/{machine}; export TRESOR_HOME=~/{machine}/home\n",
            ports[at]
        ));
        if machine != "c1" {
            script.push_str("cp ~/c1/join-* .\n");
        }
        script.push_str(&adapt(lines));
        script.push('\n');
    }
    for (machine, port) in machines.iter().zip(ports) {
        script = script.replace(&format!("{machine}:7420"), &format!("127.0.0.1:{port}"));
    }
    // Coordinators join in the background, and no line of a page waits for them.
    let started = script.matches("tresor coordinator start").count();
    script.push_str(&format!(
        "for _ in {{1..120}}; do\n\
           [ \"$(tresor --json coordinator list | grep -o '\"coordinator\":' | wc -l)\" -lt {started} ] || break; sleep 0.5\n\
         done\n"
    ));
    script.push_str("cd ~; tresor --json coordinator list >members.json; tresor --json point list >points.json\n");
    run(site, &script)
}

#[test]
#[ignore = "long tier"]
fn long_three_coordinators_and_a_worker_make_a_cluster() {
    let site = Site::new();
    let ran = on_several_machines(QUICK_START, &site, |lines| lines);
    assert_eq!(ran.code, 0, "{ran}");
    let members = json(&site, "members.json");
    assert_eq!(members["coordinators"].as_array().unwrap().len(), 3, "{ran}");
    let points = json(&site, "points.json");
    assert_eq!(points["points"].as_array().unwrap().len(), 1, "{ran}");
}

#[test]
#[ignore = "long tier"]
fn long_the_cluster_of_the_readme_backs_a_disk_up() {
    let site = Site::new();
    let ran = on_several_machines(README, &site, |lines| {
        // What a person reads and types, and places that are elsewhere.
        let lines = lines.replace(
            "init prod --address c1:7420",
            "init prod --address c1:7420 | tee founded",
        );
        let lines = lines.replace(
            "FINGERPRINT",
            "\"$(awk '$1 == \"authority\" { print $2 }' founded)\" --token-file <(awk '$1 == \"token\" { print $2 }' founded)",
        );
        let lines = lines.replace("s3://bucket/prefix", "\"file://$PWD/vault\"");
        lines.replace("kvm-7:/var/lib/libvirt/images/web.qcow2", "\"$PWD/web.img\"")
    });
    assert_eq!(ran.code, 0, "{ran}");
    let members = json(&site, "members.json");
    assert_eq!(members["coordinators"].as_array().unwrap().len(), 2, "{ran}");
    let points = json(&site, "points.json");
    assert_eq!(points["points"].as_array().unwrap().len(), 1, "{ran}");
}
