"""The documentation builds as a site, and the pages, anchors, tests and settings that it names exist."""

import functools
import html.parser
import re
import subprocess
import urllib.parse

import markdown_it
import pytest
import yaml

from lakehouse import programs, selection
from lakehouse.docs import page
from lakehouse.recorder import REPOSITORY

FAILURE_MODES = 49
# Has the form of an alert's name.
SDK_ERROR = "NilasError"
# These also name Rust modules, Helm values or patterns, which look like settings and metrics.
NOT_GUIDES = ("CHANGELOG.md", "docs/ARCHITECTURE.md", "docs/CONFIGURATION.md", "docs/HELM.md")


class Html(html.parser.HTMLParser):
    """The anchors and links of a page."""

    def __init__(self, path):
        super().__init__()
        self.anchors, self.links = set(), set()
        self.feed(path.read_text())

    def handle_starttag(self, tag, attributes):
        self.anchors.update(value for name, value in attributes if name == "id")
        self.links.update(value for name, value in attributes if name in ("href", "src"))


def test_the_site_has_every_page_and_no_broken_link(tmp_path):
    try:
        mdbook = programs.conda(*programs.MDBOOK)
    except programs.Missing as missing:
        pytest.skip(str(missing))
    built = subprocess.run([mdbook, "build", "--dest-dir", tmp_path, REPOSITORY], capture_output=True, text=True)
    assert built.returncode == 0 and not re.search("WARN|ERROR", built.stderr), built.stderr
    parse, broken = functools.cache(Html), []
    for name in page.PAGES:
        path = (tmp_path / name).with_suffix(".html")
        assert path.exists(), f"add {name} to site/SUMMARY.md"
        for link in map(urllib.parse.urlsplit, parse(path).links):
            if link.scheme:
                continue
            target = (path.parent / urllib.parse.unquote(link.path)).resolve() if link.path else path
            if not target.is_file() or (link.fragment and urllib.parse.unquote(link.fragment) not in parse(target).anchors):
                broken.append(f"{name}: {link.geturl()}")
    assert not broken, "\n".join(broken)


@functools.cache
def anchors(name):
    """Those that GitHub and mdBook give a page's headings."""
    tokens = markdown_it.MarkdownIt().parse(page.read(name))
    titles = [tokens[index + 1].content for index, token in enumerate(tokens) if token.type == "heading_open"]
    return {re.sub(r"[^\w -]", "", title.lower()).replace(" ", "-") for title in titles}


def test_every_page_that_code_or_a_deployment_file_names_exists():
    """Covers messages, comments, alerts, units and the assets of packages."""
    excluded = [":!*.md", ":!tools/checks/src/tidy/tests.rs", ":!tools/end_to_end/released"]
    pattern = r"((docs|perf)/[A-Za-z0-9_/]+|\b[A-Z][A-Z0-9_]+)\.md(#[a-z0-9_-]+)?"
    found = subprocess.check_output(["git", "grep", "-IoE", pattern, "--", *excluded], cwd=REPOSITORY, text=True).splitlines()
    broken = []
    for line in found:
        name, _, anchor = line.partition(":")[2].partition("#")
        pages = [it for it in (name, f"docs/{name}", f"site/{name}", f"tools/end_to_end/{name}") if (REPOSITORY / it).is_file()]
        if not pages or (anchor and anchor not in anchors(pages[0])):
            broken.append(line)
    assert found and not broken, "\n".join(broken)


def test_every_alert_has_a_description_and_every_alert_that_a_page_names_exists():
    rules = [rule for group in yaml.safe_load(page.read("deploy/monitoring/alerts.yml"))["groups"] for rule in group["rules"]]
    assert rules and [rule["alert"] for rule in rules if not rule["annotations"].get("description")] == []
    known = {rule["alert"] for rule in rules} | {SDK_ERROR}
    for name in page.PAGES:
        assert sorted(set(re.findall(r"`(Nilas[A-Z]\w+)`", page.read(name))) - known) == [], name


def test_every_phrase_in_troubleshooting_is_in_a_message():
    section = re.search(r"(?ms)^### Other phrases$(.*?)^#", page.read("docs/TROUBLESHOOTING.md"))[1]
    phrases = [phrase for cell in re.findall(r"(?m)^\| (`.*?`) \|", section) for phrase in re.findall("`(.*?)`", cell)]
    source = re.sub(r"\\\n\s*", "", "".join(path.read_text() for path in REPOSITORY.glob("engine/**/*.rs")))
    assert phrases and [phrase for phrase in phrases if phrase not in source] == []


@functools.cache
def defined_tests():
    """pytest functions, `#[test]` functions, and Rust tests that a macro lists to run them on each ring."""
    names = set()
    for path in REPOSITORY.glob("tools/end_to_end/test_*.py"):
        names.update(re.findall(r"^def (test_\w+)", path.read_text(), re.M))
    for path in subprocess.check_output(["git", "ls-files", "*.rs"], cwd=REPOSITORY, text=True).splitlines():
        text = page.read(path)
        names.update(re.findall(r"#\[(?:tokio::)?test\b.*\s+(?:async )?fn (\w+)", text))
        names.update(set(re.findall(r"^fn (\w+)\(ring", text, re.M)) & set(re.findall(r"^ +(\w+)$", text, re.M)))
    return names


def test_every_failure_mode_names_tests_that_exist():
    rows = re.findall(r"^\| (\d+) \|.*\| (.*) \|$", page.read("tools/end_to_end/FAILURE_MODES.md"), re.M)
    assert [int(number) for number, _ in rows] == list(range(1, FAILURE_MODES + 1))
    named = {name.strip("`") for _, tests in rows for name in tests.split(", ")}
    assert sorted(named - defined_tests()) == []


def test_every_pytest_function_and_file_that_a_page_names_exists():
    known = defined_tests() | {path.name for path in REPOSITORY.glob("tools/end_to_end/test_*.py")}
    for name in page.PAGES:
        assert sorted(set(re.findall(r"`(test_\w+(?:\.py)?)`", page.read(name))) - known) == [], name


def test_every_detailed_file_exists():
    assert sorted(name for name in selection.DETAILED_FILES if not (REPOSITORY / "tools/end_to_end" / name).exists()) == []


@pytest.mark.parametrize("name", [name for name in page.PAGES if name not in NOT_GUIDES])
def test_every_setting_and_metric_that_a_guide_names_is_in_the_reference(name):
    text = page.read(name)
    sections = re.findall(r"(?ms)^## `\[+(\w+)\]+`(.*?)(?=^## |\Z)", page.read("docs/CONFIGURATION.md"))
    assert sections
    for section, table in sections:
        for key in re.findall(rf"`{section}\.(\w+)", text):
            assert f"`{key}`" in table, f"{section}.{key}"
    metrics = set(re.findall(r"nilas_\w+", page.read("docs/METRICS.md")))
    assert sorted(set(re.findall(r"`(nilas_\w+)[`{]", text)) - metrics) == []


def test_every_record_that_the_benchmarks_cite_exists():
    cited = set(re.findall(r"\d{4}-\d\d-\d\dT\d{6}Z[\w.-]*\w", page.read("docs/BENCHMARKS.md")))
    assert cited and sorted(cited - {path.name for path in REPOSITORY.glob("perf/record/*")}) == []
