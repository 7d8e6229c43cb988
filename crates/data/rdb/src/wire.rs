//! RDB format constants: versions, opcodes and value types.

/// Magic bytes, followed by a four-digit version.
pub(crate) const MAGIC: &[u8; 5] = b"REDIS";
/// Magic bytes of Valkey 9.0 and later, followed by a three-digit version.
pub(crate) const MAGIC_VALKEY: &[u8; 6] = b"VALKEY";
/// Magic bytes of whole-stream compression (Valkey 9.2 and later).
pub(crate) const MAGIC_COMPRESSED: &[u8; 3] = b"VCS";
/// The version written by default: that of Redis 7.0, which all later servers load.
pub(crate) const VERSION_WRITTEN: u32 = 10;
/// The first Redis RDB version with hash field TTLs.
pub(crate) const VERSION_WITH_FIELD_TTL: u32 = 12;
/// From this version on the stream ends with a checksum.
pub(crate) const VERSION_WITH_CHECKSUM: u32 = 5;
/// Highest version accepted (Valkey's start at 80). Versions are additive, so an unknown version
/// loads as long as it uses no new features.
pub(crate) const VERSION_READ_MAX: u32 = 99;
/// Newest fully supported Redis RDB version.
const VERSION_KNOWN_MAX: u32 = 14;
/// Newest fully supported Valkey RDB version.
const VERSION_KNOWN_MAX_VALKEY: u32 = 80;

/// The first Valkey-specific version.
pub(crate) const VERSION_VALKEY_MIN: u32 = 80;

/// Whether this version is fully supported.
pub(crate) fn is_known_version(version: u32) -> bool {
    version <= VERSION_KNOWN_MAX
        || (VERSION_VALKEY_MIN..=VERSION_KNOWN_MAX_VALKEY).contains(&version)
}

/// Maps a type byte to a value kind for this version, or `None` if unknown. Redis and Valkey
/// diverge after `STREAM_3`.
pub(crate) fn kind_for_version(version: u32, byte: u8) -> Option<u8> {
    match byte {
        ..=kind::STREAM_3 => Some(byte),
        kind::HASH_EXPIRING_PRE_GA if version >= VERSION_VALKEY_MIN => Some(kind::HASH_VALKEY),
        // Valkey has no arrays and leaves this type byte unused in this version, so we also write
        // it in that dialect.
        kind::ARRAY if version == VERSION_VALKEY_MIN => Some(byte),
        _ if version >= VERSION_VALKEY_MIN => None,
        // Dragonfly writes version 9, and has its own meanings for these.
        30.. if version < VERSION_WRITTEN => None,
        kind::HASH_EXPIRING_PRE_GA..=kind::ARRAY
        | kind::SET_EXPIRING_LISTPACK
        | kind::SET_EXPIRING => Some(byte),
        _ => None,
    }
}

/// Names the types of other servers that cannot be loaded.
pub(crate) fn unsupported_type_name(version: u32, byte: u8) -> Option<&'static str> {
    if version < VERSION_WRITTEN {
        return match byte {
            30 => Some("JSON of Dragonfly"),
            31 => Some("hash with field TTLs of Dragonfly"),
            32 => Some("set with member TTLs of Dragonfly"),
            33..=37 => Some("probabilistic type of Dragonfly"),
            64 => Some("cron job of KeyDB"),
            _ => None,
        };
    }
    Some(match (version >= VERSION_VALKEY_MIN, byte) {
        (true, 23) => "path hash",
        (false, 29..=32) => "compact hash",
        (false, 33) => "native bitmap",

        _ => return None,
    })
}

pub(crate) mod op {
    //! Opcodes, which appear in place of a type byte.
    /// The lowest opcode.
    pub(crate) const FIRST: u8 = 240;
    /// Per-key module metadata (Redis 8.6 and later).
    pub(crate) const KEY_META: u8 = 243;
    pub(crate) const SLOT_INFO: u8 = 244;
    pub(crate) const FUNCTION: u8 = 245;
    pub(crate) const FUNCTION_PRE_GA: u8 = 246;
    pub(crate) const MODULE_AUX: u8 = 247;
    pub(crate) const IDLE: u8 = 248;
    pub(crate) const FREQUENCY: u8 = 249;
    pub(crate) const AUX: u8 = 250;
    pub(crate) const RESIZE: u8 = 251;
    pub(crate) const EXPIRES_MS: u8 = 252;
    pub(crate) const EXPIRES_S: u8 = 253;
    pub(crate) const SELECT: u8 = 254;
    pub(crate) const END: u8 = 255;
}

pub(crate) mod kind {
    //! Value type bytes.
    pub(crate) const STRING: u8 = 0;
    pub(crate) const LIST: u8 = 1;
    pub(crate) const SET: u8 = 2;
    pub(crate) const ZSET_TEXT: u8 = 3;
    pub(crate) const HASH: u8 = 4;
    pub(crate) const ZSET: u8 = 5;
    pub(crate) const MODULE: u8 = 6;
    pub(crate) const MODULE_2: u8 = 7;
    pub(crate) const HASH_ZIPMAP: u8 = 9;
    pub(crate) const LIST_ZIPLIST: u8 = 10;
    pub(crate) const SET_INTSET: u8 = 11;
    pub(crate) const ZSET_ZIPLIST: u8 = 12;
    pub(crate) const HASH_ZIPLIST: u8 = 13;
    pub(crate) const LIST_QUICKLIST: u8 = 14;
    pub(crate) const STREAM: u8 = 15;
    pub(crate) const HASH_LISTPACK: u8 = 16;
    pub(crate) const ZSET_LISTPACK: u8 = 17;
    pub(crate) const LIST_QUICKLIST_2: u8 = 18;
    pub(crate) const STREAM_2: u8 = 19;
    pub(crate) const SET_LISTPACK: u8 = 20;
    pub(crate) const STREAM_3: u8 = 21;
    /// A hash as release candidates of Redis 7.4 wrote it.
    pub(crate) const HASH_EXPIRING_PRE_GA: u8 = 22;
    pub(crate) const HASH_EXPIRING_LISTPACK_PRE_GA: u8 = 23;
    pub(crate) const HASH_EXPIRING: u8 = 24;
    pub(crate) const HASH_EXPIRING_LISTPACK: u8 = 25;
    /// A stream with idempotent producer state (Redis 8.6 and later).
    pub(crate) const STREAM_4: u8 = 26;
    /// A stream whose groups list entries released by `XNACK` (Redis 8.8 and later).
    pub(crate) const STREAM_5: u8 = 27;
    /// A sparse array, from Redis 8.8 on.
    pub(crate) const ARRAY: u8 = 28;
    /// The `DUMP` forms of a compact hash, in which Redis 8.10 replicates `HIMPORT SET`.
    pub(crate) const HASH_COMPACT_LISTPACK: u8 = 29;
    pub(crate) const HASH_COMPACT: u8 = 31;
    /// A set with member TTLs (Redis 8.12 and later).
    pub(crate) const SET_EXPIRING_LISTPACK: u8 = 34;
    pub(crate) const SET_EXPIRING: u8 = 35;
    /// Internal code for Valkey's hash with field TTLs. Its type byte is 22, which has a different
    /// meaning in Redis; see [`super::kind_for_version`].
    pub(crate) const HASH_VALKEY: u8 = 222;
    /// A quicklist node that holds one large element.
    pub(crate) const NODE_PLAIN: u64 = 1;
    /// A quicklist node that holds a listpack.
    pub(crate) const NODE_PACKED: u64 = 2;
}
