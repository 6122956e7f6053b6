"""The parts of `tests/run --full`: what each one runs, and which files its result depends on."""

from dataclasses import dataclass

# Stands for Sluice's source code and build files in a list of inputs; see records.is_code().
CODE = "<code>"
RELEASE_INPUTS = (CODE, "tests/", "deploy/", "docs/internals/formats.md")


@dataclass(frozen=True)
class Part:
    """All commands are shell commands, which run in the top folder. `$ROOT` runs its arguments as root."""

    name: str
    # The beginnings of the paths that can change the result, and possibly CODE.
    inputs: tuple
    # The commands that install and build. For a part without `build`, they are also the test.
    commands: tuple
    # The folder with the part's CTest tests.
    build: str = ""
    # Selects the tests with this label (cmake/Testing.cmake). None selects all.
    label: str | None = None
    # A regular expression for the tests that the part leaves out.
    excluded: str = ""
    # The words before `ctest`.
    launcher: tuple = ()
    # If true, the result also depends on RELEASE_INPUTS, but so rarely that only `tests/run --release` considers them.
    ignores_code_until_release: bool = False


SHARED = ("deploy/setup", "cmake/Testing.cmake", "tests/CMakeLists.txt", "tests/support/")
NODE_TESTS = (CODE, *SHARED, "tests/unit/", "tests/integration/", "tests/golden/", "deploy/sluice.yml", "deploy/examples/fly/")
PACKAGING = (*SHARED, "CMakeLists.txt", "cmake/Packaging.cmake", "cmake/PackageBundle.cmake", "cmake/PackageFormat.cmake",
             "deploy/docker/", "deploy/package/", "deploy/helm/", "tests/deploy/")
# The code of `sluice protect` and of the volumes, which only the part `deploy` tests with the real systemd and container engines.
HOST_CODE = ("cli/", "config/", "host/", "process/", "server/application/", "server/doctor/", "volumes/")

DISTRIBUTION_CHECK = "deploy/setup --full --no-build --no-packages"
INSTALL_PACKAGES = "deploy/setup --full --no-build"
INSTALL_AND_BUILD = "deploy/setup --full"
PROGRAMS = "build/release/sluice build/release/sluice-csi"


def sanitized(name, excluded):
    # StreamSpeed measures speed. ManySeeds and StepsDownForGood repeat simulations, and take many minutes under a sanitizer.
    return Part(name, (*NODE_TESTS, "tests/fuzz/"),
                (INSTALL_PACKAGES, "tests/support/install_servers --full", f"cmake --preset {name} >/dev/null",
                 f'cmake --build build/{name} -j"$(nproc)"'),
                f"build/{name}", excluded="StreamSpeed|ManySeeds|StepsDownForGood|" + excluded)


# What plain `tests/run` runs. It installs less than the first of the PARTS, which has the same tests.
GATE = Part("gate", ("",), ("deploy/setup --tests",), "build/release", "gate")

# In the order in which they run.
PARTS = (
    Part("gate", ("",), (INSTALL_AND_BUILD,), "build/release", "gate"),
    Part("slow", NODE_TESTS, (INSTALL_AND_BUILD,), "build/release", "slow"),
    Part("faults", (CODE, *SHARED, "tests/fault/", "tests/unit/apply/"), (INSTALL_AND_BUILD,), "build/release", "faults"),
    Part("seeds", (CODE, *SHARED, "tests/fault/", "tests/unit/", "tests/fixed_seeds"), (INSTALL_AND_BUILD, "python3 -B tests/runner/seeds.py")),
    Part("compat", (CODE, *SHARED, "tests/compat/", "tests/bench/", "tests/integration/cluster/", "deploy/examples/", "deploy/monitoring/",
                    "docs/guides/monitoring.md", "docs/reference/openapi.yaml"), (INSTALL_AND_BUILD,), "build/release", "compat"),
    Part("lint", (CODE, ".clang-tidy", "tests/"), (INSTALL_PACKAGES, "tests/lint/tidy --all")),
    Part("site", ("docs/", "deploy/site/", "README.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md"), (INSTALL_PACKAGES, "deploy/site/build")),
    # The plain I/O path has little code and no threads of its own. The thread sanitizer also skips long single-threaded tests.
    sanitized("asan", "plain[.]All/"),
    sanitized("tsan", "plain[.]|PastTheLockPage|HotRestartStateTest[.].*(IsAtomic|FreeTheNode)|AtEveryPrefix|BackupYear[.](FourHundredDays|IsStored)"),
    Part("fuzz", (CODE, *SHARED, "tests/fuzz/", "tests/unit/sqlite/"), (INSTALL_PACKAGES, "tests/fuzz/run")),
    Part("debian13", (CODE, "deploy/setup", "deploy/demo", "tests/deploy/minimal_debian"),
         (INSTALL_PACKAGES, "$ROOT tests/deploy/minimal_debian 13 deploy/demo")),
    Part("models", (*SHARED, "tests/fault/model/"), (INSTALL_PACKAGES, "cmake --preset release -DSLUICE_BUILD_TESTS=ON >/dev/null"),
         "build/release", "models", ignores_code_until_release=True),
    Part("arm64", (*PACKAGING, "cmake/", "CMakePresets.json", "deploy/arm64/", "deploy/release", "tests/arm64/", "tests/golden/",
                   ".github/workflows/", "docs/internals/releasing.md"),
         (INSTALL_PACKAGES, "tests/support/install_servers --full", "deploy/setup --release",
          "cmake --preset arm64 -DSLUICE_BUILD_TESTS=ON >/dev/null", 'cmake --build build/arm64 -j"$(nproc)"',
          f"$ROOT tests/deploy/prepare {PROGRAMS}", f"$ROOT deploy/arm64/emulate tests/deploy/prepare --arm64 {PROGRAMS}"),
         "build/arm64", "gate", launcher=("deploy/arm64/emulate",), ignores_code_until_release=True,
         excluded="|".join((
             # qemu-user 7.2 lacks seccomp, ptrace, execveat and the ioctls of FUSE.
             "Confined.FollowsNoLinksWithoutOpenat2", "HotRestartStateTest.*(IsAtomic|FreeTheNode)",
             "Subprocess.ForkExecPreparesTheChildAndRunsAnOpenFile", "BackingId.ReportsErrnoOnFailure",
             # It turns vfork into fork, so posix_spawn cannot report a missing program.
             "Subprocess.MissingProgramIsNotFound", "AppRunnerTest.(MissingProgram|NotExecutable)",
             # These process too much data for the emulator.
             "PastTheLockPage", "DatabaseTest.LockPageIsNeverPartOfAChangeSet", "AtEveryPrefix", "Stream.WritersContinueDuringSnapshot",
             "SpilledTransactionKilledMidway.*_32768_"))),
    Part("deploy", (*PACKAGING, "deploy/", ".dockerignore", "csi/", "README.md", "docs/guides/", "docs/recipes/", *HOST_CODE),
         (INSTALL_AND_BUILD, f"$ROOT tests/deploy/prepare {PROGRAMS}", "$ROOT tests/deploy/prepare_systems 11 12 13"),
         "build/release", "deploy", ignores_code_until_release=True),
    Part("kernel", (*NODE_TESTS, *PACKAGING, "deploy/systemd/"),
         (INSTALL_AND_BUILD, f"$ROOT tests/deploy/prepare {PROGRAMS}", "$ROOT tests/deploy/prepare_systems kernel"), "build/release", "kernel"),
)
