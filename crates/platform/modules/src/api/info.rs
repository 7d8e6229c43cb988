//! A module's own `INFO` sections, and its access to those of the server.

use std::collections::BTreeMap;
use std::ffi::{CString, c_char, c_int};
use std::fmt::Display;
use std::str::FromStr;

use slotward_resp::{OwnedArgs, Reply};

use super::ffi::{ERR, OK, Out, Text, status};
use super::strings::StringRef;
use super::{Context, memory};
use crate::fiber::{request, require_command};
use crate::host::CallOptions;
use crate::lock::running;

functions! {
    RegisterInfoFunc => register_callback,
    InfoAddSection => add_section,
    InfoBeginDictField => begin_dictionary,
    InfoEndDictField => end_dictionary,
    InfoAddFieldString => add_string,
    InfoAddFieldCString => add_text,
    InfoAddFieldLongLong => add_number::<i64>,
    InfoAddFieldULongLong => add_number::<u64>,
    InfoAddFieldDouble => add_number::<f64>,
    GetServerInfo => get_server_info,
    FreeServerInfo => free_server_info,
    ServerInfoGetField => get_string,
    ServerInfoGetFieldC => get_text,
    ServerInfoGetFieldSigned => get_number::<i64>,
    ServerInfoGetFieldUnsigned => get_number::<u64>,
    ServerInfoGetFieldDouble => get_number::<f64>,
}

pub(crate) type InfoCallback = extern "C" fn(*mut InfoSections, c_int);

/// `RedisModuleInfoCtx`. Titles and fields are prefixed with the module's name.
pub(crate) struct InfoSections {
    module: &'static str,
    sections: Vec<(String, String)>,
    /// The name and the `key=value` items of an unfinished field.
    dictionary: Option<(String, Vec<String>)>,
}

/// A line break in a client's text would add fields that tools rely on.
fn one_line(text: &str) -> String {
    text.replace(['\r', '\n'], " ")
}

impl InfoSections {
    pub(crate) fn new(module: &'static str) -> InfoSections {
        InfoSections { module, sections: Vec::new(), dictionary: None }
    }

    pub(crate) fn finish(mut self) -> Vec<(String, String)> {
        end_dictionary(&mut self);
        self.sections
    }

    fn add(&mut self, name: &str, value: &dyn Display) -> c_int {
        let Some((_, lines)) = self.sections.last_mut() else { return ERR };
        if let Some((_, items)) = &mut self.dictionary {
            items.push(format!("{name}={value}"));
        } else {
            lines.push_str(&one_line(&format!("{}_{name}:{value}", self.module)));
            lines.push_str("\r\n");
        }
        OK
    }
}

extern "C" fn register_callback(_: Context, callback: Option<InfoCallback>) -> c_int {
    let Some(module) = running() else { return ERR };
    module.registered.lock().info = callback;
    OK
}

extern "C" fn add_section(info: &mut InfoSections, name: Text) -> c_int {
    end_dictionary(info);
    let separator = if name.bytes().is_empty() { "" } else { "_" };
    info.sections
        .push((one_line(&format!("{}{separator}{}", info.module, name.lossy())), String::new()));
    OK
}

extern "C" fn begin_dictionary(info: &mut InfoSections, name: Text) -> c_int {
    end_dictionary(info);
    info.dictionary = Some((name.lossy().replace([':', '#'], "_"), Vec::new()));
    OK
}

extern "C" fn end_dictionary(info: &mut InfoSections) -> c_int {
    info.dictionary.take().map_or(ERR, |(name, items)| info.add(&name, &items.join(",")))
}

extern "C" fn add_string(info: &mut InfoSections, name: Text, value: StringRef) -> c_int {
    info.add(&name.lossy(), &String::from_utf8_lossy(value.bytes()))
}

extern "C" fn add_text(info: &mut InfoSections, name: Text, value: Text) -> c_int {
    info.add(&name.lossy(), &value.lossy())
}

extern "C" fn add_number<T: Display>(info: &mut InfoSections, name: Text, value: T) -> c_int {
    info.add(&name.lossy(), &value)
}

/// `RedisModuleServerInfoData`.
type ServerInfo = BTreeMap<String, CString>;

extern "C" fn get_server_info(context: Context, section: Text) -> *mut ServerInfo {
    require_command("GetServerInfo");
    let section = if section.is_null() { b"default" } else { section.bytes() };
    let argv: OwnedArgs = [b"INFO", section].into_iter().collect();
    let mut reply = Reply::default();
    // Without a reply, all fields are missing.
    let _called = request(|host| host.call(argv.as_args(), CallOptions::default(), &mut reply));
    let text = String::from_utf8_lossy(reply.as_bytes());
    let fields = text.lines().filter_map(|line| {
        let (name, value) = line.split_once(':')?;
        Some((name.to_owned(), CString::new(value).ok()?))
    });
    memory::boxed(context, fields.collect())
}

/// # Safety
/// `info` is null, or a result of `get_server_info` that has not been freed.
unsafe extern "C" fn free_server_info(_: Context, info: *mut ServerInfo) {
    // SAFETY: guaranteed by the caller; `get_server_info` uses `boxed`.
    unsafe { memory::free_boxed(info) };
}

extern "C" fn get_string(context: Context, info: &ServerInfo, name: Text) -> StringRef {
    info.get(&*name.lossy())
        .map(|value| StringRef::new(context, value.as_bytes()))
        .unwrap_or_default()
}

extern "C" fn get_text(info: &ServerInfo, name: Text) -> *const c_char {
    info.get(&*name.lossy()).map_or(std::ptr::null(), |value| value.as_ptr())
}

extern "C" fn get_number<T: FromStr + Default>(
    info: &ServerInfo,
    name: Text,
    out_status: Out<c_int>,
) -> T {
    let number = info.get(&*name.lossy()).and_then(|value| value.to_str().ok()?.parse().ok());
    out_status.set(status(number.is_some()));
    number.unwrap_or_default()
}
