//! The structure of `src`: imports point from one layer to those below it, and at most two files import each other in a
//! circle, except in the election's machine. In the task queue, only the store talks to Redis. The code that decides does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::sync::LazyLock;

use syn::visit::{self, Visit};
use syn::{Attribute, Item, ItemImpl, ItemMod, ItemUse, Meta, Type, UseTree, Visibility};

/// The modules at the top of `src`, from the lowest to the highest.
const LAYERS: [&str; 12] = [
    "base", "lua", "redis", "election", "records", "checks", "schedule", "jobs", "runner", "monitor", "cli",
    "guide",
];

/// The higher layers whose items are public as part of a lower one.
const EXPORTED_BY: [(&str, &[&str]); 2] =
    [("election", &["records", "checks", "jobs"]), ("runner", &["monitor"])];

/// What code that only decides must not use.
const IO_AND_CLOCKS: [&str; 15] = [
    "crate::base::log",
    "crate::base::named_thread",
    "crate::base::JoinableThread",
    "crate::redis",
    "crossbeam_channel",
    "jiff::Timestamp::now",
    "rand",
    "std::fs",
    "std::io",
    "std::net",
    "std::thread",
    "std::time::SystemTime::now",
    "SystemTime::now",
    "Timestamp::now",
    "Zoned::now",
];

/// The layers of `election`, from the lowest to the highest.
const ELECTION_LAYERS: [&[&str]; 6] =
    [&["model"], &["rules"], &["store"], &["leadership"], &["runtime"], &["elector", "shards"]];

/// Each part of `election::runtime`, and what it may import from the other parts.
const RUNTIME_IMPORTS: [(&str, &[&str]); 3] =
    [("driver", &["callbacks", "work"]), ("callbacks", &["work::clean_up"]), ("work", &[])];

/// The files beside those parts that all of them may import.
const RUNTIME_SHARED: [&str; 4] = ["commands", "handle", "thread", "warnings"];

/// The layers of `runner`, from the lowest to the highest. Only in the first and the last may modules use each other.
const RUNNER_LAYERS: [&[&str]; 9] = [
    &["backoff", "error", "text", "threads"],
    &["model"],
    &["settings"],
    &["store"],
    &["diagnosis"],
    &["shared"],
    &["client"],
    &["leader", "worker"],
    &["builder", "task_runner"],
];

/// Each folder of `runner::worker`, and what it may import from the others. `instance` gets only the files with their state.
const WORKER_IMPORTS: [(&str, &[&str]); 6] = [
    ("intake", &["instance", "holding", "running"]),
    ("holding", &["instance"]),
    ("running", &["instance", "holding", "settling::settlement"]),
    ("settling", &["instance", "holding"]),
    ("upkeep", &["instance", "holding", "running"]),
    (
        "instance",
        &[
            "intake::state",
            "holding::cap",
            "holding::custody",
            "holding::pool",
            "running::handler",
            "running::metrics",
            "running::suspects",
            "settling::inbox",
            "settling::settlement",
            "upkeep::state",
        ],
    ),
];

/// A module's path from the root of the crate.
type ModulePath = Vec<String>;

/// The modules of a crate, but for tests.
#[derive(Default)]
struct Modules {
    files: BTreeMap<ModulePath, Vec<Import>>,
    /// The identifiers in each file, the words in its macro calls, and those in its conditions as `cfg(word)`.
    names: BTreeMap<ModulePath, BTreeSet<String>>,
    /// The structs and enums that each file defines.
    types: BTreeMap<ModulePath, BTreeSet<String>>,
    /// The types to which each file adds methods.
    extended: BTreeMap<ModulePath, BTreeSet<String>>,
    /// Which module a name that another one exports again comes from.
    exports: BTreeMap<(ModulePath, String), ModulePath>,
}

struct Import {
    path: Vec<String>,
    is_export: bool,
}

/// Collects the paths that a file imports or names.
struct Collector {
    module: ModulePath,
    imports: Vec<Import>,
    names: BTreeSet<String>,
}

impl<'ast> Visit<'ast> for Collector {
    fn visit_item_use(&mut self, item: &'ast ItemUse) {
        if !is_for_tests(&item.attrs) {
            let is_export = !matches!(item.vis, Visibility::Inherited);
            self.add(&item.tree, Vec::new(), is_export);
            item.attrs.iter().for_each(|attribute| self.visit_attribute(attribute));
        }
    }

    fn visit_item_mod(&mut self, item: &'ast ItemMod) {
        if !is_for_tests(&item.attrs) {
            visit::visit_item_mod(self, item);
        }
    }

    fn visit_ident(&mut self, ident: &'ast syn::Ident) {
        self.names.insert(ident.to_string());
    }

    fn visit_macro(&mut self, call: &'ast syn::Macro) {
        let tokens = call.tokens.to_string();
        self.names.extend(words(&tokens).map(str::to_owned));
        self.add_condition(&call.path, &tokens);
        visit::visit_macro(self, call);
    }

    fn visit_meta_list(&mut self, list: &'ast syn::MetaList) {
        self.add_condition(&list.path, &list.tokens.to_string());
        visit::visit_meta_list(self, list);
    }

    fn visit_path(&mut self, path: &'ast syn::Path) {
        let segments: Vec<_> = path.segments.iter().map(|segment| segment.ident.to_string()).collect();
        if segments.len() > 1 {
            self.imports.push(Import { path: segments, is_export: false });
        }
        visit::visit_path(self, path);
    }
}

impl Collector {
    fn add_condition(&mut self, name: &syn::Path, tokens: &str) {
        if name.is_ident("cfg") || name.is_ident("cfg_attr") {
            self.names.extend(words(tokens).map(|word| format!("cfg({word})")));
        }
    }

    fn add(&mut self, tree: &UseTree, mut path: Vec<String>, is_export: bool) {
        match tree {
            UseTree::Path(tree) => {
                path.push(tree.ident.to_string());
                self.add(&tree.tree, path, is_export);
            }
            UseTree::Group(group) => {
                group.items.iter().for_each(|tree| self.add(tree, path.clone(), is_export));
            }
            UseTree::Name(name) => {
                path.push(name.ident.to_string());
                self.imports.push(Import { path, is_export });
            }
            UseTree::Rename(name) => {
                path.push(name.ident.to_string());
                self.imports.push(Import { path, is_export });
            }
            UseTree::Glob(_) => self.imports.push(Import { path, is_export }),
        }
    }
}

fn words(tokens: &str) -> impl Iterator<Item = &str> {
    tokens.split(|c: char| !c.is_alphanumeric() && c != '_')
}

fn is_for_tests(attributes: &[Attribute]) -> bool {
    attributes.iter().any(|attribute| match &attribute.meta {
        Meta::List(list) if list.path.is_ident("cfg") => {
            let condition = list.tokens.to_string();
            condition == "test" || condition.starts_with("all (test") || condition.starts_with("all(test")
        }
        _ => false,
    })
}

fn defined_type(item: &Item) -> Option<String> {
    match item {
        Item::Struct(item) => Some(item.ident.to_string()),
        Item::Enum(item) => Some(item.ident.to_string()),
        _ => None,
    }
}

fn extended_type(item: &Item) -> Option<String> {
    let Item::Impl(ItemImpl { trait_: None, self_ty, .. }) = item else { return None };
    let Type::Path(name) = &**self_ty else { return None };
    Some(name.path.segments.last()?.ident.to_string())
}

impl Modules {
    fn read(root: &Path) -> Self {
        let mut modules = Self::default();
        modules.read_file(root, root.parent().expect("a directory"), &Vec::new());
        for (module, imports) in &modules.files {
            for import in imports.iter().filter(|import| import.is_export) {
                if let Some((from, Some(name))) = modules.find(module, &import.path) {
                    modules.exports.insert((module.clone(), name), from);
                }
            }
        }
        modules
    }

    /// Reads a file, and those of the modules in it, which are in `directory`.
    fn read_file(&mut self, file: &Path, directory: &Path, module: &ModulePath) {
        let source = fs::read_to_string(file).unwrap_or_else(|error| panic!("{file:?}: {error}"));
        let syntax = syn::parse_file(&source).expect("it compiles");
        let mut collector = Collector { module: module.clone(), imports: Vec::new(), names: BTreeSet::new() };
        collector.visit_file(&syntax);
        self.names.insert(module.clone(), collector.names);
        self.files.insert(collector.module, collector.imports);
        self.types.insert(module.clone(), syntax.items.iter().filter_map(defined_type).collect());
        self.extended.insert(module.clone(), syntax.items.iter().filter_map(extended_type).collect());
        for item in &syntax.items {
            if let Item::Mod(child) = item
                && child.content.is_none()
                && !is_for_tests(&child.attrs)
            {
                let name = child.ident.to_string();
                let directory = directory.join(&name);
                self.read_file(&directory.with_extension("rs"), &directory, &[&module[..], &[name]].concat());
            }
        }
    }

    /// The module that a path in `module` leads to, and the name in it.
    fn find(&self, module: &ModulePath, path: &[String]) -> Option<(ModulePath, Option<String>)> {
        let mut path = path.iter().peekable();
        let mut at = match path.peek()?.as_str() {
            "crate" => Vec::new(),
            "self" | "super" => module.clone(),
            child if self.files.contains_key(&[&module[..], &[child.to_owned()]].concat()) => module.clone(),
            _ => return None,
        };
        path.next_if(|name| *name == "crate" || *name == "self");
        while path.next_if(|name| *name == "super").is_some() {
            at.pop();
        }
        while let Some(name) = path.peek() {
            let child = [&at[..], &[(*name).clone()]].concat();
            if !self.files.contains_key(&child) {
                break;
            }
            (at, _) = (child, path.next());
        }
        Some((at, path.next().cloned()))
    }

    fn of_library() -> &'static Self {
        static LIBRARY: LazyLock<Modules> =
            LazyLock::new(|| Modules::read(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src/lib.rs")));
        &LIBRARY
    }

    /// Lists each use of these paths and names in the selected parts of an area.
    fn uses(
        &self,
        area: &str,
        is_selected: impl Fn(&str) -> bool,
        paths: &[&str],
        names: &[&str],
    ) -> Vec<String> {
        let selected: Vec<_> =
            self.files.keys().filter(|module| part_of(area, module).is_some_and(&is_selected)).collect();
        assert!(!selected.is_empty(), "no module is selected");
        let mut found = Vec::new();
        for module in selected {
            let imported = self.files[module].iter().map(|import| import.path.join("::"));
            let imported = imported.filter(|import| paths.iter().any(|path| import.starts_with(path)));
            let named = self.names[module].iter().filter(|name| names.contains(&name.as_str())).cloned();
            found.extend(imported.chain(named).map(|what| format!("{} uses {what}", module.join("::"))));
        }
        found
    }

    /// Which modules each module needs.
    fn needs(&self) -> BTreeMap<&ModulePath, BTreeSet<ModulePath>> {
        let needs = |(module, imports): (&'_ ModulePath, &Vec<Import>)| {
            let found = imports.iter().filter_map(|import| {
                let (mut from, name) = self.find(module, &import.path)?;
                while let Some(other) = name.clone().and_then(|name| self.exports.get(&(from.clone(), name)))
                {
                    from.clone_from(other);
                }
                // To export what is in a module below is no need.
                let is_own = from.starts_with(module)
                    || EXPORTED_BY.iter().any(|(by, layers)| *module == [*by] && layers.contains(&&*from[0]));
                (from != *module && !(import.is_export && is_own)).then_some(from)
            });
            found.collect()
        };
        self.files.iter().map(|file| (file.0, needs(file))).collect()
    }
}

/// The child of an area, such as `runner`, that a module belongs to.
fn part_of<'a>(area: &str, module: &'a ModulePath) -> Option<&'a str> {
    module.get(1).filter(|_| module[0] == area).map(String::as_str)
}

/// All modules that can be reached from one by its needs, and theirs.
fn reachable(from: &ModulePath, needs: &BTreeMap<&ModulePath, BTreeSet<ModulePath>>) -> BTreeSet<ModulePath> {
    let (mut found, mut next) = (BTreeSet::new(), vec![from.clone()]);
    while let Some(module) = next.pop() {
        next.extend(needs[&module].iter().filter(|module| found.insert((*module).clone())).cloned());
    }
    found
}

#[test]
fn imports_follow_the_layers_and_only_the_machine_has_a_large_circle() {
    let modules = Modules::of_library();
    let needs = modules.needs();
    let layer = |module: &ModulePath| {
        let found = LAYERS.iter().position(|name| *name == module[0]);
        found.unwrap_or_else(|| panic!("add {:?} to the layers", module[0]))
    };
    for (module, needed) in needs.iter().filter(|(module, _)| !module.is_empty()) {
        let own = layer(module);
        let above: Vec<_> =
            needed.iter().filter(|needed| !needed.is_empty() && layer(needed) > own).collect();
        assert!(above.is_empty(), "{module:?} imports from a layer above: {above:?}");
    }
    let all: BTreeMap<_, _> = needs.keys().map(|module| (*module, reachable(module, &needs))).collect();
    for (module, reached) in &all {
        let circle: Vec<_> = reached.iter().filter(|other| all[other].contains(*module)).collect();
        // The phases of the election lead to each other, and each has a file. So they are a circle by nature.
        let is_the_machine =
            circle.iter().all(|file| file.iter().take(3).eq(["election", "rules", "machine"]));
        assert!(circle.len() <= 2 || is_the_machine, "these files import each other in a circle: {circle:?}");
    }
}

#[test]
fn records_jobs_and_checks_are_not_imported_through_the_election() {
    let modules = Modules::of_library();
    for (module, imports) in &modules.files {
        for import in imports {
            let Some((through, Some(name))) = modules.find(module, &import.path) else { continue };
            if through == ["election"]
                && let Some(home) = modules.exports.get(&(through, name.clone()))
            {
                let is_above = ["records", "jobs", "checks"].contains(&&*home[0]);
                assert!(!is_above, "{module:?} should import {name} from {}", home[0]);
            }
        }
    }
}

#[test]
fn imports_in_the_election_follow_its_layers() {
    check_layers("election", &ELECTION_LAYERS);
}

#[test]
fn imports_between_the_parts_of_the_runtime_point_one_way() {
    let in_runtime =
        |module: &ModulePath| Some(module.join("::").strip_prefix("election::runtime::")?.to_owned());
    let mut parts = BTreeSet::new();

    for (module, needed) in Modules::of_library().needs() {
        let Some(file) = in_runtime(module) else { continue };
        if RUNTIME_SHARED.contains(&&*file) || file == "settings" || file == "stop" {
            continue;
        }
        let row = RUNTIME_IMPORTS.iter().find(|(part, _)| *part == module[2]);
        let (part, allowed) = row.unwrap_or_else(|| panic!("move {file} into a part of the runtime"));
        parts.insert(*part);

        for other in needed.iter().filter_map(in_runtime).filter(|other| !other.starts_with(part)) {
            let is_allowed = allowed.iter().chain(&RUNTIME_SHARED).any(|path| other.starts_with(path));
            assert!(is_allowed, "{file} imports from {other}");
        }
    }
    assert_eq!(parts.len(), RUNTIME_IMPORTS.len());
}

/// A lower layer could call such a method without an import that shows it.
#[test]
fn no_layer_of_the_election_adds_methods_to_a_type_of_another() {
    let modules = Modules::of_library();
    for (module, extended) in &modules.extended {
        let Some(part) = part_of("election", module) else { continue };
        let in_layer = modules.types.iter().filter(|(other, _)| part_of("election", other) == Some(part));
        let own = BTreeSet::from_iter(in_layer.flat_map(|(_, types)| types).cloned());
        assert!(extended.is_subset(&own), "{module:?} adds methods to {:?}", Vec::from_iter(extended - &own));
    }
}

#[test]
fn the_dashboard_imports_no_command() {
    let uses = Modules::of_library().uses("cli", |part| part == "dashboard", &["crate::cli::commands"], &[]);
    assert!(uses.is_empty(), "{uses:?}");
}

#[test]
fn imports_in_the_task_queue_follow_its_layers() {
    check_layers("runner", &RUNNER_LAYERS);
}

#[test]
fn imports_between_the_parts_of_the_worker_point_one_way() {
    let in_worker =
        |module: &ModulePath| Some(module.join("::").strip_prefix("runner::worker::")?.to_owned());
    let mut parts = BTreeSet::new();

    for (module, needed) in Modules::of_library().needs() {
        let Some(file) = in_worker(module) else { continue };
        let row = WORKER_IMPORTS.iter().find(|(part, _)| *part == module[2]);
        let (part, allowed) = row.unwrap_or_else(|| panic!("move {file} into a part of the worker"));
        parts.insert(*part);

        for other in needed.iter().filter_map(in_worker).filter(|other| !other.starts_with(part)) {
            assert!(allowed.iter().any(|path| other.starts_with(path)), "{file} imports from {other}");
        }
    }
    assert_eq!(parts.len(), WORKER_IMPORTS.len());
}

#[test]
fn the_rules_of_intake_have_no_io_clock_or_shared_state() {
    let paths =
        [&IO_AND_CLOCKS[..], &["Instant::now", "std::sync", "crate::runner::worker", "super"]].concat();
    let modules = Modules::of_library();
    let uses = modules.uses("runner", |part| part == "worker", &paths, &["BoundedConnection", "elapsed"]);

    for file in ["runner::worker::intake::rules", "runner::worker::intake::throughput"] {
        assert!(modules.files.keys().any(|module| module.join("::") == file), "{file} is missing");
        assert_eq!(uses.iter().find(|found| found.starts_with(file)), None);
    }
}

fn check_layers(area: &str, layers: &[&[&str]]) {
    let layer = |part: &str| {
        let found = layers.iter().position(|parts| parts.contains(&part));
        found.unwrap_or_else(|| panic!("add {part:?} to the layers of {area}"))
    };
    let modules = Modules::of_library();
    for (module, needed) in &modules.needs() {
        let Some(part) = part_of(area, module) else { continue };
        let own = layer(part);
        let may_use_peers = own == 0 || own == layers.len() - 1;
        for other in needed.iter().filter_map(|it| part_of(area, it)).filter(|other| *other != part) {
            assert!(
                layer(other) < own || (layer(other) == own && may_use_peers),
                "{module:?} imports from {other:?}"
            );
        }
    }
}

#[test]
fn only_the_store_of_the_task_queue_builds_commands_or_asks_about_a_cluster() {
    let paths = [
        "redis::",
        "crate::redis::Connection",
        "crate::redis::Reply",
        "crate::redis::Request",
        "crate::redis::Subscription",
    ];
    let names = ["cmd", "endpoint", "eval", "is_cluster"];
    assert_eq!(Modules::of_library().uses("runner", |part| part != "store", &paths, &names), [""; 0]);
}

#[test]
fn each_type_of_the_queues_store_has_its_methods_in_one_subject() {
    let modules = Modules::of_library();
    let mut subjects = BTreeMap::<&str, BTreeSet<&str>>::new();
    for (module, extended) in &modules.extended {
        let Some(subject) = module.get(2).filter(|_| part_of("runner", module) == Some("store")) else {
            continue;
        };
        for name in extended.iter().filter(|name| name.ends_with("Store")) {
            subjects.entry(name).or_default().insert(subject);
        }
    }

    // A queue's store has only its names and connections, and the method that opens a session.
    assert_eq!(subjects.remove("QueueStore"), Some(BTreeSet::from(["queue", "session"])));
    assert!(subjects.len() > 1, "no subject is found");
    subjects.retain(|_, homes| homes.len() > 1);
    assert_eq!(subjects, BTreeMap::new());
}

#[test]
fn the_task_queue_knows_no_record_or_job() {
    for (module, needed) in Modules::of_library().needs() {
        let known = Vec::from_iter(
            needed.iter().filter(|it| it.first().is_some_and(|it| it == "records" || it == "jobs")),
        );
        assert!(
            !module.starts_with(&["runner".to_owned()]) || known.is_empty(),
            "{module:?} imports {known:?}"
        );
    }
}

#[test]
fn the_code_that_decides_has_no_io_clock_or_thread() {
    let paths = [&IO_AND_CLOCKS[..], &["crate::runner::threads"]].concat();
    let names = ["Instant", "RunLog", "elapsed"];
    let modules = Modules::of_library();
    assert_eq!(modules.uses("schedule", |_| true, &paths, &names), [""; 0]);
    for (area, pure) in [
        ("runner", "model"),
        ("runner", "diagnosis"),
        ("jobs", "planner"),
        ("jobs", "undone"),
        ("monitor", "diagnosis"),
    ] {
        assert_eq!(modules.uses(area, |part| part == pure, &paths, &names), [""; 0]);
    }
}

#[test]
fn in_the_library_only_base_os_knows_the_system() {
    let paths = ["gethostname", "libc", "rustix", "signal_hook", "socket2", "std::env::consts", "std::os"];
    let conditions = ["cfg(unix)", "cfg(windows)", "cfg(target_"];
    let modules = Modules::of_library();
    let knows_the_system = |module: &&ModulePath| {
        let mut imports = modules.files[*module].iter().map(|import| import.path.join("::"));
        imports.any(|import| paths.iter().any(|path| import.starts_with(path)))
            || modules.names[*module].iter().any(|name| conditions.iter().any(|it| name.starts_with(it)))
    };

    // The command line is only for Unix, and the crate's root says so.
    let library = modules.files.keys().filter(|module| module.first().is_some_and(|layer| layer != "cli"));
    assert_eq!(
        Vec::from_iter(library.filter(knows_the_system).map(|module| module.join("::"))),
        ["base::os", "base::os::socket", "base::os::unix", "base::os::windows"]
    );
}

#[test]
fn one_file_builds_the_wait_for_replicas_and_one_asks_whether_the_primary_has_moved() {
    let modules = Modules::of_library();
    let builds_wait = |module: &&ModulePath| {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("src").join(module.join("/") + ".rs");
        let source = fs::read_to_string(path).unwrap_or_default();
        source.split("#[cfg(test)]\nmod tests {").next().is_some_and(|code| code.contains("\"WAIT\").arg"))
    };
    // `check` only tries whether the command is allowed.
    assert_eq!(
        Vec::from_iter(modules.files.keys().filter(builds_wait).map(|module| module.join("::"))),
        ["election::store::redis::probe", "redis::call::wait"]
    );

    let asks_for_moves = |(_, names): &(&ModulePath, &BTreeSet<String>)| names.contains("have_left");
    assert_eq!(
        Vec::from_iter(modules.names.iter().filter(asks_for_moves).map(|(module, _)| module.join("::"))),
        ["redis::call::confirm", "redis::endpoint::sentinel"]
    );
}

#[test]
fn there_is_one_clock() {
    let modules = Modules::of_library();
    let is_other_clock = |import: &Import| {
        let path = import.path.join("::");
        path.starts_with("std::time::Instant") || path.ends_with("clock_gettime")
    };
    let readers = modules.files.iter().filter(|(_, imports)| imports.iter().any(is_other_clock));
    // `Context::deadline` returns the standard library's type to the user.
    assert_eq!(
        Vec::from_iter(readers.map(|(module, _)| module.join("::"))),
        ["base::os::unix", "base::os::windows", "runner::client::context"]
    );
}

#[test]
fn the_rules_that_choose_a_leader_or_a_server_have_no_io_clock_thread_or_randomness() {
    let paths = [
        "crate::base::log",
        "crate::base::named_thread",
        "crossbeam_channel",
        "Instant::now",
        "rand",
        "std::fs",
        "std::io",
        "std::net",
        "std::sync",
        "std::thread",
    ];
    let names = ["Connection", "SystemTime", "elapsed"];
    let modules = Modules::of_library();
    assert_eq!(modules.uses("election", |part| part == "rules", &paths, &names), [""; 0]);

    let choice = "redis::endpoint::primary";
    assert!(modules.files.keys().any(|module| module.join("::") == choice), "{choice} is missing");
    let uses = modules.uses("redis", |part| part == "endpoint", &paths, &names);
    assert_eq!(uses.iter().find(|found| found.starts_with(choice)), None);
}
