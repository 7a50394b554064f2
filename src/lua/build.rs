//! The crate's build script. It assembles the Lua scripts into `$OUT_DIR/lua`, under their paths within `src`.

mod assemble;
mod constants;
mod layout;
mod tokens;

use std::error::Error;
use std::path::Path;
use std::{env, fs, io};

use assemble::{Files, assemble_all, with_values};

/// The folders of `src` that can have Lua files.
const FOLDERS: [&str; 4] = ["lua", "redis/call", "election/store", "records/store"];
/// The queue's scripts are most of the work, and only the feature `runner` needs them.
const QUEUE_FOLDER: &str = "runner/store";

fn main() -> Result<(), Box<dyn Error>> {
    let mut files = Files::new();
    let queue_folder = cfg!(feature = "runner").then_some(QUEUE_FOLDER);
    for folder in FOLDERS.into_iter().chain(queue_folder) {
        println!("cargo::rerun-if-changed=src/{folder}");
        read_folder(folder, &mut files)?;
    }
    let out = Path::new(&env::var_os("OUT_DIR").ok_or("cargo has not set OUT_DIR")?).join("lua");
    // A script whose file is gone must not compile any more.
    if out.exists() {
        fs::remove_dir_all(&out)?;
    }
    for (path, script) in assemble_all(&files)? {
        let path = out.join(path);
        fs::create_dir_all(path.parent().unwrap_or(&out))?;
        fs::write(path, with_values(&script, constants::ALL))?;
    }
    Ok(())
}

fn read_folder(folder: &str, files: &mut Files) -> io::Result<()> {
    for entry in fs::read_dir(Path::new("src").join(folder))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let path = format!("{folder}/{name}");
        if entry.path().is_dir() {
            read_folder(&path, files)?;
        } else if name.ends_with(".lua") && !name.starts_with('.') {
            files.insert(path, fs::read_to_string(entry.path())?);
        }
    }
    Ok(())
}
