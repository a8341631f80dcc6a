//! MODULE. The list names the modules of Redis whose commands are built in. MODULE LOAD returns an
//! error.

use base::resp::{Error, Reply};
use config::module_registry;
use engine::dispatch::Context;
use engine::dispatch::declare::*;

pub fn module_help(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.client.reply.help(
        "MODULE",
        &[
            "LIST",
            "    Return a list of loaded modules.",
            "LOAD <path> [<arg> ...]",
            "    Load a module library from <path>, passing to it any optional arguments.",
            "LOADEX <path> [[CONFIG NAME VALUE] [CONFIG NAME VALUE]] [ARGS ...]",
            "    Load a module library from <path>, while passing it module configurations and \
             optional arguments.",
            "UNLOAD <name>",
            "    Unload a module.",
        ],
    );
    Ok(())
}

pub fn module_list(ctx: &mut Context<'_>) -> Result<(), Error> {
    write_list(&mut ctx.client.reply);
    Ok(())
}

/// Writes the list of modules, for MODULE LIST and HELLO.
pub(super) fn write_list(reply: &mut Reply) {
    reply.array(module_registry::listed().count());
    for module in module_registry::listed() {
        reply.map(4);
        reply.bulk(b"name");
        reply.bulk(module.name.as_bytes());
        reply.bulk(b"ver");
        reply.int(module.version.into());
        reply.bulk(b"path");
        reply.bulk(b"");
        reply.bulk(b"args");
        reply.array(0);
    }
}

/// MODULE LOAD path [arg ...], MODULE LOADEX path [CONFIG name value ...] [ARGS args ...]
pub fn module_load(ctx: &mut Context<'_>) -> Result<(), Error> {
    check_allowed(ctx)?;
    let path = String::from_utf8_lossy(ctx.args.at(2));
    log::warn!("Module {path} failed to load: modules are not supported");
    Err(Error::err("Error loading the extension. Please check the server logs."))
}

/// MODULE UNLOAD name
pub fn module_unload(ctx: &mut Context<'_>) -> Result<(), Error> {
    check_allowed(ctx)?;
    Err(Error::err("Error unloading module: no such module with that name"))
}

/// Returns an error if `enable-module-command` does not allow MODULE for the client.
fn check_allowed(ctx: &Context<'_>) -> Result<(), Error> {
    let allowed = ctx.core.config.enable_module_command.allows(ctx.client.is_local());
    if allowed { Ok(()) } else { Err(Error::NotAllowed("MODULE".into())) }
}

const MODULE_SUBCOMMANDS: &[Command] = &[
    Command::new("module|help", 2, module_help)
        .summary("Describes the subcommands.")
        .since("5.0.0", Group::Server)
        .complexity("O(1)")
        .flags(&[LOADING, STALE]),
    Command::new("module|list", 2, module_list)
        .summary("Lists the loaded modules.")
        .since("4.0.0", Group::Server)
        .complexity("O(1)")
        .flags(&[ADMIN, NOSCRIPT])
        .tips(&["nondeterministic_output_order"]),
    Command::new("module|load", -3, module_load)
        .summary("Loads a module.")
        .syntax("path [arg...]")
        .since("4.0.0", Group::Server)
        .complexity("O(1)")
        .flags(&[ADMIN, NOSCRIPT, NO_ASYNC_LOADING]),
    Command::new("module|loadex", -3, module_load)
        .summary("Loads a module with a configuration.")
        .syntax("path [CONFIG <name value>:configs]... [ARGS args...]")
        .since("7.0.0", Group::Server)
        .complexity("O(1)")
        .flags(&[ADMIN, NOSCRIPT, NO_ASYNC_LOADING]),
    Command::new("module|unload", 3, module_unload)
        .summary("Unloads a module.")
        .syntax("name")
        .since("4.0.0", Group::Server)
        .complexity("O(1)")
        .flags(&[ADMIN, NOSCRIPT, NO_ASYNC_LOADING]),
];

pub const COMMANDS: &[Command] = &[Command::container("module", MODULE_SUBCOMMANDS)
    .summary("Container of commands about modules.")
    .since("4.0.0", Group::Server)
    .complexity("Depends on the subcommand")];
