//! `tresor serve` in a home: the command itself serves, until it is interrupted or its job is cancelled.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tresor_testkit::wait::Wait;

use crate::common::{Site, noise};

/// Starts to serve, and returns the first line that the command prints.
pub(crate) fn serve(site: &Site, args: &[&str]) -> (Child, String) {
    let mut command = site.command(args);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let mut line = String::new();
    BufReader::new(child.stdout.take().unwrap())
        .read_line(&mut line)
        .unwrap();
    (child, line.trim().to_owned())
}

pub(crate) fn is_equal(address: &str, file: &str) -> bool {
    let words = ["compare", "-f", "raw", "-F", "raw", address, file];
    Command::new("qemu-img").args(words).output().unwrap().status.success()
}

/// That of the newest job that serves a point.
fn state_of_job(site: &Site) -> String {
    let listed = site.json(&["job", "list"]);
    let mut jobs = listed["jobs"].as_array().unwrap().iter();
    let job = jobs.find(|job| job["kind"] == "serve");
    job.unwrap()["state"].as_str().unwrap().to_owned()
}

fn end(mut child: Child) -> Option<i32> {
    let wait = Wait::within(Duration::from_secs(60));
    loop {
        if let Some(status) = child.try_wait().unwrap() {
            return status.code();
        }
        wait.block("the command goes on");
    }
}

#[test]
#[ignore = "long tier"]
fn long_a_home_serves_a_point_until_somebody_ends_it() {
    let site = Site::new();
    let image = site.file("web.img", noise(4, 9 << 20));
    site.json(&["backup", &image]);
    let (child, address) = serve(&site, &["serve", "web"]);
    assert!(address.starts_with("nbd+unix:///web?socket="), "{address}");
    assert!(is_equal(&address, &image));
    // Other commands of the home work meanwhile, and one of them keeps the point.
    assert_eq!(state_of_job(&site), "queued");
    let killed = Command::new("kill").args(["-INT", &child.id().to_string()]).status();
    assert!(killed.unwrap().success());
    assert_eq!(end(child), Some(0));
    assert_eq!(state_of_job(&site), "cancelled");

    // At a socket of its own, and until the job is cancelled.
    let socket = site.text("s");
    let args = ["serve", "web", "--listen", &socket, "--json"];
    let (child, answer) = serve(&site, &args);
    let answer: serde_json::Value = serde_json::from_str(&answer).unwrap();
    let address = answer["disks"][0]["address"].as_str().unwrap();
    assert!(address.ends_with(&socket) && is_equal(address, &image), "{answer}");
    site.json(&["job", "cancel", &answer["job"].to_string()]);
    assert_eq!(end(child), Some(0));
    assert!(!site.path("s").exists());

    // Whatever else has that name stays.
    std::fs::write(&socket, "precious").unwrap();
    assert_ne!(site.run(&args).code, 0);
    assert_eq!(std::fs::read(&socket).unwrap(), b"precious");
}
