//! Tests of the Debian and Kubernetes install scripts, which call `tercet init`. A new installation
//! must have security enabled, and an existing one must keep its security mode.

use crate::init::{mode, printed};
use crate::rotation::Dir;
use crate::tool::code;
use std::fs;
use std::process::{Command, Output};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const TOOL: &str = env!("CARGO_BIN_EXE_tercet");

/// Creates a root directory that looks as if the Debian package had just been unpacked into it.
fn unpacked(test: &str) -> Dir {
    let root = Dir::new(test);
    for dir in ["usr/bin", "etc/tercet", "var/lib/tercet"] {
        fs::create_dir_all(root.path(dir)).unwrap();
    }
    std::os::unix::fs::symlink(TOOL, root.path("usr/bin/tercet")).unwrap();
    fs::write(root.path("etc/group"), "tercet:x:0:\n").unwrap();
    root
}

/// Runs the package's `postinst` script in `root`. Returns the contents of the node secret that
/// `security.env` then names, or `None` if there is no `security.env`.
fn configure(root: &Dir, old_version: &str) -> Option<String> {
    let mut command = Command::new("sh");
    command.args([&format!("{ROOT}/deploy/systemd/postinst"), "configure", old_version]);
    let ended = command.env("DPKG_ROOT", &root.0).output().unwrap();
    assert_eq!(code(&ended), 0, "{ended:?}");
    let variable = fs::read_to_string(root.path("etc/tercet/security.env")).ok()?;
    let path = variable.trim().strip_prefix("TERCET_NODE_SECRET=/").unwrap();
    Some(fs::read_to_string(root.path(path)).unwrap())
}

#[test]
fn the_package_creates_a_secret_on_a_first_install_and_then_keeps_it() {
    let root = unpacked("deb-new");
    let secret = configure(&root, "");
    assert!(secret.is_some());
    assert_eq!(mode(&root, "etc/tercet/security/node-secret.pem"), 0o640);
    assert_eq!(mode(&root, "etc/tercet/security/admin.tercet"), 0o600);
    assert!(configure(&root, "") == secret && configure(&root, "0.3.0-1") == secret);
}

#[test]
fn the_package_leaves_an_upgraded_node_and_kept_data_open() {
    let root = unpacked("deb-old");
    assert!(configure(&root, "0.2.0-1").is_none());
    root.plant("var/lib/tercet/manifest");
    assert!(configure(&root, "").is_none());
}

/// A mock `kubectl`. It answers queries from environment variables, and prints mutating commands
/// instead of running them.
const KUBECTL: &str = r#"kubectl() {
    case "$1 $2" in
    "get configmap") [ "$BEFORE" != error ] && printf %s "$BEFORE" ;;
    "get secret" | "get pods" | "get persistentvolumeclaims") [[ $EXISTING != *$2* ]] || echo tercet ;;
    "get statefulset") [[ $EXISTING != *$2* ]] || echo 5 ;;
    "get serviceaccount") echo prod ;;
    kustomize*) cat "$2/tercet.yaml" ;;
    "create secret") echo "created $(cat "${5#--from-file=}/admin.tercet" | sed 's/.*@//')" ;;
    "apply -f") cat ;;
    *) echo "$*" ;;
    esac
}
export -f kubectl
"$0""#;

fn install(before: &str, existing: &str, security: &str) -> Output {
    let mut command = Command::new("bash");
    command.args(["-c", KUBECTL, &format!("{ROOT}/deploy/kubernetes/install.sh")]);
    let variables = [("BEFORE", before), ("EXISTING", existing), ("SECURITY", security)];
    command.envs(variables).env("TERCET", TOOL).output().unwrap()
}

#[test]
fn kubernetes_gets_a_secret_when_it_is_new_or_when_security_is_asked_for() {
    for (before, existing, security, mode, creates, restarts) in [
        ("", "", "", "required", true, false),
        ("", "secret", "", "required", false, false),
        ("", "pods persistentvolumeclaims", "", "open", false, false),
        ("open", "persistentvolumeclaims", "", "open", false, false),
        ("open", "pods", "optional", "optional", true, true),
        ("optional", "pods secret", "required", "required", false, true),
        ("optional", "pods secret", "open", "open", false, true),
        ("required", "pods secret", "", "required", false, false),
    ] {
        let text = printed(&install(before, existing, security));
        let is_default = mode == "open" && security.is_empty();
        assert!(text.contains(&format!("_SECURITY={mode} ")), "{text}");
        assert_eq!(text.contains("TERCET_SECURITY="), !is_default, "{text}");
        assert_eq!(text.contains(",tercet.prod.svc.cluster.local,"), mode != "open", "{text}");
        assert_eq!(
            text.contains("created tercet-1.tercet-nodes.prod.svc:7400,"),
            creates,
            "{text}"
        );
        assert_eq!(text.contains("rollout restart"), restarts, "{text}");
    }
}

#[test]
fn an_update_of_kubernetes_keeps_the_number_of_pods() {
    let text = printed(&install("required", "pods secret statefulset", ""));

    let counts = Vec::from_iter(text.lines().filter(|line| line.contains(" replicas:")));
    assert_eq!(counts, ["  replicas: 5"], "{text}");
    assert!(!text.contains("apply -k"), "{text}");
}

#[test]
fn kubernetes_is_not_changed_if_that_could_lock_anybody_out() {
    for (before, existing, security) in [
        ("error", "", ""),
        ("", "persistentvolumeclaims", ""),
        ("", "pods", "required"),
        ("open", "pods", "required"),
        ("required", "pods", ""),
        ("open", "pods", "on"),
    ] {
        let refused = install(before, existing, security);
        assert!(code(&refused) == 1 && refused.stdout.is_empty(), "{refused:?}");
    }
}
