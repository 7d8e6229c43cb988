//! What a running command needs from the server.

use slotward_commands::EventClass;
use slotward_keyspace::ValueRef;
use slotward_resp::{Args, OwnedArgs, Reply};
use slotward_types::{ModuleValue, UnixMillis};

/// Why the host has done nothing.
#[derive(Debug)]
pub enum Refusal {
    /// A slot is locked. The command is suspended, and repeats its request when it is resumed.
    WouldBlock,
    /// The module gets this error and `errno`, and may handle it.
    Rejected(i32, String),
    /// The whole command fails with this error, whatever the module replies.
    Fatal(String),
}

/// The modifiers in the format argument of `Call`.
#[derive(Debug, Clone, Copy, Default)]
pub struct CallOptions {
    /// `!`: the module wants the command to be replicated.
    pub replicates: bool,
    /// `C`: the user must be allowed to run the command.
    pub checks_acl: bool,
    /// `S`: only the commands that a script may run are allowed.
    pub is_script: bool,
    /// `W`: writes are refused.
    pub is_read_only: bool,
    /// `M`: `maxmemory` applies.
    pub checks_memory: bool,
    /// `D`: the command is only checked.
    pub is_dry_run: bool,
}

/// What a module may do with a value of its own type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ValueAccess {
    /// The command is not a write.
    Read,
    /// A write command has opened the key for reading. Nothing keeps it from changing the value.
    MaybeWrite,
    /// The key is open for writing.
    Write,
}

/// The circumstances of a command, for `GetContextFlags` and similar functions.
#[derive(Debug, Clone, Copy, Default)]
#[allow(missing_docs)]
pub struct Situation {
    pub db: u16,
    pub client_id: u64,
    pub now_ms: i64,
    pub in_script: bool,
    pub in_transaction: bool,
    pub is_replica: bool,
    pub is_read_only: bool,
    pub is_cluster: bool,
    pub has_aof: bool,
    pub has_save_points: bool,
    pub has_maxmemory: bool,
    pub evicts: bool,
    pub is_out_of_memory: bool,
    pub is_replayed: bool,
    pub is_loading: bool,
    pub is_paused: bool,
}

/// The server's side of a command. Methods that take a key require that it has been opened.
pub trait Host {
    /// Locks a key's slot. With `touches`, also counts the access, and deletes the key if it has expired.
    fn open(&mut self, key: &[u8], touches: bool) -> Result<(), Refusal>;

    /// Shows the key's value and expiry time to `visit`, if it exists.
    fn inspect(&mut self, key: &[u8], visit: &mut dyn FnMut(ValueRef<'_>, Option<UnixMillis>));

    /// The address of the key's string, after a null byte has been put behind it. `None` if that is not
    /// possible without a copy.
    fn terminated_string(&mut self, key: &[u8]) -> Option<*const [u8]>;

    /// Returns the key's value, if it has a module's type.
    fn value(&mut self, key: &[u8], access: ValueAccess) -> Result<Option<ModuleValue>, Refusal>;

    /// Replaces the key's value, and removes its TTL.
    fn set_value(&mut self, key: &[u8], value: ModuleValue) -> Result<(), Refusal>;

    /// Runs a built-in command on an open key. Neither statistics nor subscribers see it.
    fn apply(&mut self, argv: Args<'_>, reply: &mut Reply) -> Result<(), Refusal>;

    /// Runs any command, for `Call`.
    fn call(
        &mut self,
        argv: Args<'_>,
        options: CallOptions,
        reply: &mut Reply,
    ) -> Result<(), Refusal>;

    /// Records a command that the module wants replicas to run. Returns whether it is valid.
    fn replicate(&mut self, argv: OwnedArgs) -> bool;

    /// Records that the module wants replicas to run its own command.
    fn replicate_verbatim(&mut self);

    /// Publishes a keyspace event. The key need not be open.
    fn notify(&mut self, class: EventClass, event: &str, key: &[u8]);

    /// Describes the node and the client.
    fn situation(&self) -> Situation;
}
