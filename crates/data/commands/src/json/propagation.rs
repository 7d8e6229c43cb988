//! Rewrites commands whose [path](Path::is_portable) would fail or select other values when
//! replayed.

use slotward_json::{Document, Path};
use slotward_keyspace::{ExpiryPolicy, Key};
use slotward_resp::Args;

use super::find;
use crate::call::Call;

/// The form in which a write is propagated.
pub(super) enum Propagation {
    Verbatim,
    /// The command, once for each of these paths.
    Paths(Vec<String>),
    Document,
}

impl Propagation {
    /// Call after evaluating the path, and before changing the document.
    #[inline]
    pub(super) fn of(path: &Path<'_>, document: &Document, argv: Args<'_>) -> Propagation {
        if path.is_portable() {
            return Propagation::Verbatim;
        }
        let overhead = argv.iter().map(<[u8]>::len).sum();
        path.portable_paths(document, overhead).map_or(Propagation::Document, Propagation::Paths)
    }

    /// Call after the write. `rest` is the index of the first argument after the path.
    #[inline]
    pub(super) fn record(&self, call: &mut Call<'_>, rest: usize) {
        match self {
            Propagation::Verbatim => {}
            _ if call.effects.changes() == 0 => {}
            Propagation::Document => propagate_document(call, &call.key(1)),
            Propagation::Paths(paths) => {
                let argv = call.argv;
                let rest = call.argv.from(rest);
                for path in paths {
                    call.effects
                        .propagate(argv.iter().take(2).chain([path.as_bytes()]).chain(rest.iter()));
                }
            }
        }
    }
}

/// Whether the command comes from a master or the AOF.
pub(super) fn is_replayed(call: &Call<'_>) -> bool {
    call.db.policy() == ExpiryPolicy::Ignore
}

/// Propagates the whole document instead of the command.
pub(super) fn propagate_document(call: &mut Call<'_>, key: &Key<'_>) {
    let document = find(&mut call.db, key).ok().flatten().expect("the document exists");
    let text = if call.effects.is_propagating() { document.to_text() } else { Vec::new() };
    call.effects.propagate([&b"JSON.SET"[..], key.bytes, b"$", &text]);
}
