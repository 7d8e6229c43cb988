//! Keeps nodes without encryption out of a cluster that requires it, before anything is changed.

use anyhow::ensure;
use slotward_admin_client::access::Access;
use slotward_admin_client::progress;
use slotward_encryption::Policy;

/// Fails if one of `new_nodes` has no key while one of `members` requires encryption. Warns if the
/// members allow that. A node that cannot be asked is left to `CLUSTER MEET`, which checks too.
pub(super) fn check_new_nodes(
    access: &Access,
    members: &[String],
    new_nodes: &[String],
) -> anyhow::Result<()> {
    let policy = |address: &str| {
        let info = access.connect(address).ok()?.text(&["INFO", "encryption"]).ok()?;
        Some(Policy::from_info(&info))
    };
    let Some(plain) = new_nodes.iter().find(|node| policy(node) == Some(Policy::Plaintext)) else {
        return Ok(());
    };
    let mut warning = None;
    for member in members {
        let Some(policy) = policy(member).filter(|policy| *policy != Policy::Plaintext) else {
            continue;
        };
        let problem = format!("{plain} does not encrypt its files, but {member} does");
        ensure!(policy != Policy::Required, "{problem}. {}", Policy::ADVICE);
        warning = Some(problem);
    }
    if let Some(warning) = warning {
        progress::line(&format!("Warning: {warning}"));
    }
    Ok(())
}
