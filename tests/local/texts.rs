//! The READMEs, the guide and the other Markdown pages.

use std::fs;
use std::path::{Path, PathBuf};

// The pages outside `src/guide` that rustdoc shows.
const README: &str = "README.md";
const CHANGELOG: &str = "CHANGELOG.md";

/// The pages that only the repository has.
const CONTRIBUTOR_PAGES: [&str; 4] =
    ["CONTRIBUTING.md", "src/README.md", "tests/README.md", "benches/README.md"];

fn in_repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).expect("a text")
}

/// The pages in `src/guide`. `links.md` is not one: it holds the link targets for rustdoc.
fn guide_pages() -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(in_repository("src/guide")).expect("it exists");
    entries
        .map(|entry| entry.expect("readable").path())
        .filter(|path| path.extension().is_some_and(|it| it == "md"))
        .filter(|path| !path.ends_with("links.md"))
}

fn rustdoc_pages() -> impl Iterator<Item = PathBuf> {
    guide_pages().chain([README, CHANGELOG].map(in_repository))
}

/// The name and target of each `[name]: target` line.
fn definitions(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.lines().filter_map(|line| line.strip_prefix('[')?.split_once("]: "))
}

/// The target of each `[text](target)`.
fn inline_links(text: &str) -> impl Iterator<Item = &str> {
    text.split("](").skip(1).filter_map(|rest| rest.split_once(')')).map(|(target, _)| target)
}

/// The anchor that GitHub gives to a heading: lower case, and without punctuation.
fn anchor(heading: &str) -> String {
    let heading = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    heading.chars().filter(|character| character.is_alphanumeric() || "-_".contains(*character)).collect()
}

/// The targets of the links to other places of the repository: `](target)` and `]: target`.
fn links(text: &str) -> Vec<&str> {
    let defined = definitions(text).map(|(_, target)| target);
    inline_links(text).chain(defined).filter(|target| !target.contains("://")).collect()
}

#[test]
fn each_link_leads_to_a_file_and_a_heading() {
    let mut checked = 0;
    for page in rustdoc_pages().chain(CONTRIBUTOR_PAGES.map(in_repository)) {
        let text = read(&page);
        for link in links(&text) {
            let (file, heading) = link.split_once('#').unwrap_or((link, ""));
            let target =
                if file.is_empty() { page.clone() } else { page.parent().expect("a file").join(file) };
            assert!(target.exists(), "{}: there is no {link}", page.display());
            // A folder has no headings.
            let there = fs::read_to_string(&target).unwrap_or_default();
            let has_heading = there.lines().any(|line| line.starts_with('#') && anchor(line) == heading);
            assert!(heading.is_empty() || has_heading, "{}: no heading for {link}", page.display());
            checked += 1;
        }
    }
    assert!(checked > 10, "{checked} links were found");
}

/// A link between pages needs a name with two definitions: in the page for the repository, and in `links.md` for rustdoc.
#[test]
fn links_between_pages_work_in_rustdoc_and_in_the_repository() {
    let for_rustdoc = read(&in_repository("src/guide/links.md"));
    let defines = |text: &str, name: &str| definitions(text).any(|(defined, _)| defined == name);
    let is_file = |target: &str| !target.starts_with('#') && !target.contains("://");
    for page in rustdoc_pages() {
        let (text, page) = (read(&page), page.display());
        assert_eq!(inline_links(&text).find(|target| is_file(target)), None, "{page}: use a named link");
        for (name, _) in definitions(&text).filter(|(_, target)| is_file(target)) {
            assert!(defines(&for_rustdoc, name), "{page}: [{name}] is not in links.md");
        }
        for (name, _) in definitions(&for_rustdoc) {
            let is_used = text.split(&format!("[{name}]")).skip(1).any(|rest| !rest.starts_with(['(', '[']));
            assert!(!is_used || defines(&text, name), "{page}: [{name}] is not defined");
        }
    }
}

#[test]
fn a_link_leads_to_the_same_section_in_rustdoc_and_in_the_repository() {
    let for_rustdoc = read(&in_repository("src/guide/links.md"));
    for page in rustdoc_pages() {
        for (name, target) in definitions(&read(&page)) {
            let Some((file, section)) = target.split_once(".md") else { continue };
            let expected = match file.trim_start_matches("src/guide/") {
                "../../README" => format!("crate{section}"),
                "README" => format!("crate::guide{section}"),
                "CHANGELOG" | "../../CHANGELOG" => format!("crate::guide::changelog{section}"),
                module => format!("crate::guide::{module}{section}"),
            };
            assert!(
                definitions(&for_rustdoc).any(|definition| definition == (name, &expected)),
                "{}: links.md must define [{name}] as {expected}",
                page.display()
            );
        }
    }
}

#[test]
fn each_page_is_in_the_crate_docs_and_in_the_index() {
    let modules = read(&in_repository("src/guide.rs"));
    let (_, pages) = modules.split_once("pages! {").expect("the list of pages");
    let (pages, _) = pages.split_once('}').expect("its end");
    let index = read(&in_repository("src/guide/README.md"));
    for page in guide_pages().filter(|page| !page.ends_with("README.md")) {
        let file = page.file_name().expect("a file").display();
        let name = page.file_stem().expect("a file");
        assert!(pages.split_whitespace().any(|listed| name == listed), "{file} is not in src/guide.rs");
        assert!(links(&index).contains(&&*file.to_string()), "the index has no link to {file}");
    }

    assert!(modules.contains(CHANGELOG), "{CHANGELOG} is not in src/guide.rs");
    assert!(links(&index).contains(&"../../CHANGELOG.md"), "the index has no link to {CHANGELOG}");
}

#[test]
fn only_the_changelog_names_a_release() {
    let table = read(&in_repository("tests/releases.txt"));
    let rows = table.lines().filter(|line| !line.starts_with('#'));
    let releases: Vec<_> = rows.filter_map(|row| row.split_whitespace().next()).collect();
    assert!(releases.contains(&"0.1.1"), "{releases:?}");

    for page in rustdoc_pages().filter(|page| !page.ends_with(CHANGELOG)) {
        let text = read(&page);
        for name in releases.iter().copied().chain([env!("CARGO_PKG_VERSION")]) {
            assert!(!text.contains(name), "{}: move the remark on {name} to {CHANGELOG}", page.display());
        }
    }
}

#[test]
fn each_program_of_the_guide_is_a_cargo_example() {
    let manifest = read(&in_repository("Cargo.toml"));
    let entries = fs::read_dir(in_repository("src/guide/examples")).expect("it exists");
    for program in entries.map(|entry| entry.expect("readable").path()).filter(|path| path.is_file()) {
        let file = program.file_name().expect("a file").display();
        let line = format!("path = \"src/guide/examples/{file}\"");
        assert!(manifest.contains(&line), "Cargo.toml has no example for {file}");
    }
}

/// `tests/soak.sh recipes` runs them, since this crate does not depend on the crates that they use.
#[test]
fn each_tested_recipe_appears_verbatim_in_the_guide() {
    let guide: String = guide_pages().map(|page| read(&page)).collect();
    let entries = fs::read_dir(in_repository("tests/soak/recipes/src")).expect("it exists");
    for file in entries.map(|entry| entry.expect("readable").path()).filter(|path| !path.ends_with("lib.rs"))
    {
        let source = read(&file).replace("pub fn ", "fn ");
        let (_, recipe) = source.split_once("\n\n").expect("a header, and then the recipe");
        assert!(guide.contains(&format!("\n{recipe}```")), "copy {} into the guide", file.display());
    }
}
