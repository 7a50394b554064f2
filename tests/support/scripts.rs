//! The crate's Lua scripts.

use std::fs;
use std::path::{Path, PathBuf};

/// The folder with the scripts as they are sent.
pub(crate) const ASSEMBLED: &str = concat!(env!("OUT_DIR"), "/lua");

/// The Lua files in a folder and its subfolders.
pub(crate) fn lua_files(folder: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry").path());
    let paths = paths.flat_map(|path| if path.is_dir() { lua_files(&path) } else { vec![path] });
    paths.filter(|path| path.extension().is_some_and(|it| it == "lua")).collect()
}
