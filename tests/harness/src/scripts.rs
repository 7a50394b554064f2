//! The crate's Lua scripts.

use std::fs;
use std::path::{Path, PathBuf};

/// The Lua files in a folder and its subfolders.
pub fn lua_files(folder: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry").path());
    let paths = paths.flat_map(|path| if path.is_dir() { lua_files(&path) } else { vec![path] });
    paths.filter(|path| path.extension().is_some_and(|it| it == "lua")).collect()
}
