"""One origin with a catalog for the whole run, the recorder before it, and nodes before that.

With NILAS_THROUGH=recorder the tests run against the origin through the recorder alone: what they
claim of bytes must hold there too, and what they claim of the cache is skipped.
With TEST_CATALOG=built-in, the catalog is that of nilas-platform instead of SeaweedFS's.
"""

import contextlib
import gc
import os
import pathlib
import tempfile

import pytest

from lakehouse import postgres, selection, tables
from lakehouse.node import NO_PREFETCH, Node
from lakehouse.platform import HAS_BUILT_IN_CATALOG, in_place_of_its_catalog
from lakehouse.query import QueryProcess, optimized_program
from lakehouse.recorder import REPOSITORY, Recorder
from lakehouse.seaweed import Seaweed

pytest_plugins = ["lakehouse.disk_space", "lakehouse.file_times", "lakehouse.skips"]

SCALE = os.environ.get("NILAS_SCALE", "0.1")
HAS_NODE = os.environ.get("NILAS_THROUGH", "node") == "node"
RINGS = ["io_uring", "epoll"]

# Installers may need the machine's proxy, but neither nodes nor clients may use it for loopback.
_exceptions = os.environ.get("no_proxy") or os.environ.get("NO_PROXY")
if _exceptions != "*":
    os.environ["no_proxy"] = os.environ["NO_PROXY"] = ",".join(filter(None, [_exceptions, "127.0.0.1,localhost"]))

# Debian keeps servers such as nginx off an ordinary user's PATH.
if "/usr/sbin" not in os.get_exec_path():
    os.environ["PATH"] += ":/usr/sbin:/sbin"

# Clients in this process must never look for a real instance metadata service.
os.environ["AWS_EC2_METADATA_DISABLED"] = "true"

# SeaweedFS needs about a sixth less CPU time if Go collects its garbage less often.
os.environ.setdefault("GOGC", "400")
os.environ.setdefault("GOMEMLIMIT", "2GiB")
# Its small requests cost about a quarter less when they are not passed between threads.
os.environ.setdefault("GOMAXPROCS", "1")
# NumPy's idle threads spin, which takes time from the other tests.
os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")


@pytest.hookimpl(wrapper=True)
def pytest_pycollect_makeitem():
    made = yield
    if isinstance(made, list) and made:
        selection.mark_long_cases(made)
        # Without a node, some tests have no case on epoll.
        if HAS_NODE and (unused := selection.unused_patterns(made)):
            raise pytest.Collector.CollectError(f"the sample of {made[0].originalname} has no case like {unused}")
    return made


def pytest_itemcollected(item):
    if item.path.name in selection.DETAILED_FILES:
        item.add_marker(pytest.mark.detailed)


def pytest_collection_finish():
    # Modules and collected tests live to the end, so the garbage collector need not visit them again.
    gc.freeze()


@pytest.fixture(scope="session")
def workspace():
    with tempfile.TemporaryDirectory(prefix="nilas-end-to-end-") as folder:
        yield pathlib.Path(folder)


@pytest.fixture(scope="session")
def seaweed(workspace):
    origin = Seaweed(workspace / "seaweed")
    with in_place_of_its_catalog(origin, workspace / "platform") if HAS_BUILT_IN_CATALOG else contextlib.nullcontext():
        yield origin
    origin.stop()


@pytest.fixture(scope="session")
def origin(seaweed):
    """The origin's own endpoint: what is true."""
    return seaweed.endpoint


@pytest.fixture(scope="session")
def recorder(origin, workspace):
    recorder = Recorder(origin, workspace)
    yield recorder
    recorder.stop()


@pytest.fixture(scope="session")
def catalog(seaweed):
    """The catalog, its TPC-H tables loaded past any node."""
    catalog = tables.open_catalog(seaweed, seaweed.endpoint)
    tables.load(catalog, tables.generate(SCALE, REPOSITORY / "target" / "lakehouse"))
    return catalog


@pytest.fixture(scope="session")
def query(seaweed, workspace):
    """`nilas-query` with a node of its own, on the catalog `lake`. `query.start` starts others."""
    with QueryProcess(seaweed, workspace / "query") as process:
        yield process


@pytest.fixture(scope="module")
def optimized_query(seaweed, tmp_path_factory):
    """The same with the release build, for long tests."""
    with QueryProcess(seaweed, tmp_path_factory.mktemp("optimized"), program=optimized_program()) as process:
        yield process


@pytest.fixture(scope="module")
def proxy(origin, workspace, request):
    """A recorder of this module's own, whose faults meet nobody else."""
    proxy = Recorder(origin, workspace / request.module.__name__)
    yield proxy
    proxy.stop()


@pytest.fixture(scope="module")
def start_behind(proxy, workspace, request):
    """Starts nodes before the module's own recorder, as `start_node` does before the run's."""
    yield from started_nodes(proxy, workspace / request.module.__name__)


class NoNode:
    """The recorder in a node's place."""

    def __init__(self, recorder):
        self.endpoint = recorder.endpoint


@pytest.fixture(scope="module")
def start_node(recorder, workspace, request):
    """Starts nodes before the recorder. Each ends with the test or fixture that started it, and must end well."""
    yield from started_nodes(recorder, workspace / "recorded" / request.module.__name__)


_nodes_of_test = []


@pytest.fixture(autouse=True)
def stop_nodes_of_test():
    """A node that outlives its test goes on retrying and prefetching, which would show in the next test's records."""
    # Fixtures of a wider scope are set up before this one, and keep their nodes.
    _nodes_of_test.clear()
    yield
    for node in _nodes_of_test:
        node.stop()


def started_nodes(recorder, folder):
    nodes = []

    def start(outlives_test=False, keys=None, **options):
        if not HAS_NODE:
            return NoNode(recorder)
        node = Node(recorder.endpoint, folder / f"node-{len(nodes)}", NO_PREFETCH | (keys or {}), **options)
        nodes.append(node)
        if not outlives_test:
            _nodes_of_test.append(node)
        return node

    yield start
    statuses = [node.stop() for node in nodes]
    assert set(statuses) <= {0}, [node.text()[-2000:] for node in nodes if node.stop()]


@pytest.fixture(scope="session", params=RINGS)
def node(request, recorder, workspace):
    """A node of two shards, once for each ring."""
    if not HAS_NODE and request.param != RINGS[0]:
        pytest.skip("no node, no ring")
    for start in started_nodes(recorder, workspace / request.param):
        yield start(ring=request.param)


@pytest.fixture()
def recorded_postgres(monkeypatch):
    """Lets Nilas find the version of Postgres that the lakes in `released/` need."""
    monkeypatch.setenv("PATH", f"{os.environ['PATH']}:{postgres.binaries(postgres.RECORDED_VERSION)}")


@pytest.fixture()
def needs_node():
    if not HAS_NODE:
        pytest.skip("a claim about the cache")
