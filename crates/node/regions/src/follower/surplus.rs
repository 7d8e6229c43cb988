//! Saves the writes that the primary lacks to rollback files, before their slots are replaced.

use std::rc::Rc;

use slotward_engine::Node;
use slotward_regions::{Block, Divergence, EMPTY_DB_ARG, UNSAVED, WriteId, is_empty_command};
use slotward_replication::Unit;
use slotward_storage::rollback::{self, Cause, RollbackWriter};

use super::Follower;
use super::apply::EntryParser;
use crate::backfill;
use crate::spool::Spool;

impl Follower {
    /// Saves the writes of diverged slots, which a copy may replace only afterwards. If that fails,
    /// the slots stop and keep their data.
    pub(super) async fn save_surplus(self: Rc<Self>, mut divergence: Divergence) {
        match self.write_rollback_files(&mut divergence).await {
            Ok(()) => self.node.with_positions(|positions, _| {
                self.receiver.borrow_mut().on_saved(&divergence.job, positions)
            }),
            Err(error) => {
                let slots = divergence.job.slots(|slot| self.node.tenure(slot));
                self.stop(&slots, &format!("{UNSAVED}: {error:#}"));
            }
        }
    }

    async fn write_rollback_files(
        &self,
        Divergence { job, surplus, unrelated }: &mut Divergence,
    ) -> anyhow::Result<()> {
        let node = &self.node;
        let mut blocks = Spool::<Block>::new(&self.node)?;
        // The same positions give the same name, so that a retry writes no second file.
        let slots = job.slots(|slot| node.tenure(slot));
        let label = format!(
            "term-{}-{:08x}",
            self.region.term,
            node.with_positions(|positions, _| positions.checkpoint(&slots).hash()) >> 32
        );
        backfill::search(node, surplus, &mut async |block| blocks.write(block).await).await?;
        blocks.rewind()?;
        let add_units = |node: &Node, out: &mut RollbackWriter| {
            let mut parser = EntryParser::new(node);
            let mut last_flush = None;
            for block in blocks.into_blocking_iter() {
                for entry in block?.entries() {
                    for unit in parser.parse(&[entry])?.iter().filter(|unit| !unit.is_empty()) {
                        add_unit(out, &unit, WriteId::of(&entry), &mut last_flush)?;
                    }
                }
            }
            Ok(true)
        };
        rollback::save_commands(node, Cause::Region, &label, add_units).await?;
        // Slots whose lost units were not all found in the logs are saved whole, like unrelated
        // ones.
        unrelated.extend(&surplus.slots());
        if unrelated.is_empty() {
            Ok(())
        } else {
            rollback::save_replaced(node, &label, unrelated).await
        }
    }
}

/// A flush has a unit in each slot. Adds only the first of a run, as the command that was executed.
fn add_unit(
    out: &mut RollbackWriter,
    unit: &Unit<'_>,
    id: WriteId,
    last_flush: &mut Option<Vec<u8>>,
) -> std::io::Result<()> {
    if !unit.commands().all(|(_, argv)| is_empty_command(argv)) {
        *last_flush = None;
        return out.add_annotated(unit, &id.to_annotation());
    }
    for target in unit.commands().filter_map(|(_, argv)| argv.get(EMPTY_DB_ARG)) {
        if last_flush.replace(target.to_vec()).as_deref() != Some(target) {
            match String::from_utf8_lossy(target).parse() {
                Ok(db) => out.add_command(db, &[b"FLUSHDB"])?,
                Err(_) => out.add_command(0, &[b"FLUSHALL"])?,
            }
        }
    }
    Ok(())
}
