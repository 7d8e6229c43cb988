//! Records executed commands for the command logs, `LATENCY`, `MONITOR` and `HOTKEYS`.

use slotward_clients::observe::logs::{LogLimits, Sender};
use slotward_clients::observe::slot_costs::Costs;
use slotward_clients::observe::{Cost, slot_stats_enabled};
use slotward_clients::registry::mark;
use slotward_commands::{CommandId, Flags};
use slotward_config::Settings;
use slotward_resp::Args;
use slotward_runtime::clock;
use slotward_types::slot_of;

use crate::pipeline::context::ExecutionContext;

impl ExecutionContext<'_> {
    /// Records an executed command that crossed a threshold or is being monitored.
    #[cold]
    pub(crate) fn observe_command(
        &mut self,
        id: CommandId,
        ticks: u64,
        reply_bytes: usize,
        argv: Args<'_>,
    ) {
        let node = self.node;
        // The command may have changed the settings itself.
        let live = node.live.load();
        let info = node.commands.info(id);
        let micros = clock::ticks_to_micros(ticks);
        let event = if info.flags.contains(Flags::FAST) { "fast-command" } else { "command" };
        node.observe.record_latency(&live.settings, event, micros / 1000);
        if !info.flags.contains(Flags::SKIP_SLOWLOG) {
            let costs = [micros, argv.bytes_total() as u64, reply_bytes as u64];
            self.record_in_logs(&live.settings, id, costs, argv);
        }
        if slot_stats_enabled(&live.settings) && !self.effects.is_scripted() {
            let bytes = slotward_resp::encoded_len(argv) as u64;
            self.charge_slot(id, [ticks, bytes, reply_bytes as u64], argv);
        }
        if !node.observe.has_watchers() {
            return;
        }
        // A script was sent to monitors before it ran, and a blocked command when it blocked.
        if !self.unit.was_blocked && !info.flags.contains(Flags::SKIP_MONITOR) {
            self.feed_monitors(id, argv);
        }
        if !self.effects.is_scripted() {
            self.record_hot_keys(id, [ticks, (argv.bytes_total() + reply_bytes) as u64], argv);
        }
    }

    /// Adds a command to each log whose threshold it reached.
    fn record_in_logs(&self, settings: &Settings, id: CommandId, costs: [u64; 3], argv: Args<'_>) {
        let limits = [
            (settings.slowlog_log_slower_than, settings.slowlog_max_len),
            (settings.commandlog_request_larger_than, settings.commandlog_large_request_max_len),
            (settings.commandlog_reply_larger_than, settings.commandlog_large_reply_max_len),
        ];
        for (index, (threshold, max_entries)) in limits.into_iter().enumerate() {
            if u64::try_from(threshold).is_ok_and(|threshold| costs[index] >= threshold) {
                let client = &self.caller.client;
                let name = client.names.lock().name.clone();
                let at_s = clock::unix_now().0 / 1000;
                let sender = Sender { at_s, address: &client.address(), name: &name };
                let args = self.node.commands.registry().command(id).secrets.redacted(argv);
                let log_limits = LogLimits {
                    max_entries,
                    max_args: settings.slowlog_entry_max_argc,
                    max_arg_bytes: settings.slowlog_entry_max_string_len,
                };
                if index == Cost::Time as usize {
                    self.node.stats.on_slow_command(id, costs[index]);
                }
                self.node.observe.logs[index].record(log_limits, costs[index], args, sender);
            }
        }
    }

    /// Sends a command to `MONITOR` clients. Admin commands are omitted.
    #[cold]
    pub(crate) fn feed_monitors(&mut self, id: CommandId, argv: Args<'_>) {
        let row = self.node.commands.registry().command(id);
        if self.node.commands.info(id).flags.contains(Flags::ADMIN) {
            return;
        }
        let client = &self.caller.client;
        let origin = match self.effects.is_scripted() {
            true => format!("{} lua", self.caller.db.0),
            false if client.has_flag(mark::UNIX) => {
                let address = client.address();
                let path = address.strip_suffix(":0").unwrap_or(&address);
                format!("{} unix:{path}", self.caller.db.0)
            }
            false => format!("{} {}", self.caller.db.0, client.address()),
        };
        self.node.observe.monitors.broadcast(
            &self.node.pubsub,
            &origin,
            row.secrets.redacted(argv),
        );
        // Apply backpressure to a client that produces lines faster than monitors read them.
        self.output.has_published = true;
    }

    /// Returns the indexes of the key arguments; none if the command is malformed.
    fn key_indexes(&self, id: CommandId, argv: Args<'_>) -> Vec<usize> {
        let mut indexes = Vec::new();
        let _ = self.node.commands.registry().key_indexes(id, argv, &mut indexes);
        indexes
    }

    /// Charges a command's costs to its slot, if all its keys are in one.
    fn charge_slot(&self, id: CommandId, costs: Costs, argv: Args<'_>) {
        let mut slots = self.key_indexes(id, argv).into_iter().map(|index| slot_of(&argv[index]));
        if let Some(slot) = slots.next()
            && slots.all(|other| other == slot)
        {
            self.node.observe.slot_costs.add(slot, costs);
        }
    }

    /// Records a command's keys if hot key tracking is active.
    fn record_hot_keys(&self, id: CommandId, cost: [u64; 2], argv: Args<'_>) {
        let mut hot_keys = self.node.observe.hot_keys.lock();
        let Some(session) = hot_keys.as_mut().filter(|session| session.stopped_at.is_none()) else {
            return;
        };
        let keys = self.key_indexes(id, argv).into_iter();
        let keys = keys.map(|index| (&argv[index], slot_of(&argv[index])));
        session.record(cost, keys);
    }
}
