"""The parts of the verdict (`tests/run --full`) and of `tests/run --nightly`."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Part:
    """All commands are shell commands, which run in the top folder. `$ROOT` runs its arguments as root."""

    name: str
    # The commands that build. For a part without `build`, they are also the test.
    commands: tuple = ()
    # The folder with the part's CTest tests.
    build: str = ""
    # Selects the tests with one of these labels (cmake/Testing.cmake). Without any, it selects all.
    labels: tuple = ()
    # Regular expressions for whole names. If there are any, a test must match one, and each must match a test.
    included: tuple = ()
    # A regular expression for the tests that the part leaves out.
    excluded: str = ""
    # The words before `ctest`.
    launcher: tuple = ()
    # Commands that run after the tests.
    finally_run: tuple = ()
    # The runner stops the part after this time, and fails it.
    minutes: float | None = None
    # The commands that download. Their time does not count, because it depends on the network.
    downloads: tuple = ()
    # Its commands begin after the parts `build` and `gate`, on idle cores. They must be safe to repeat.
    builds_early: bool = False


RELEASE = "build/release"
PROGRAMS = "build/release/sluice build/release/sluice-csi"
DISTRIBUTION_CHECK = "deploy/setup --full --no-build --no-packages"
PREPARE_IMAGES = f"$ROOT tests/deploy/prepare {PROGRAMS}"
FOR_VERDICT = ("deploy/setup --full --no-build", "tests/support/install_servers --full")
FOR_NIGHT = ("deploy/setup --nightly --no-build", "tests/support/install_servers --nightly")
FETCH_SQLITE = "python3 -B tests/fault/crash_points/run.py --prepare"
BUILD = "deploy/setup --full"
BUILD_AT_NIGHT = "deploy/setup --nightly"
# StreamSpeed measures speed. ManySeeds and StepsDownForGood repeat simulations, and take many minutes under a sanitizer.
UNSANITIZED = "StreamSpeed|ManySeeds|StepsDownForGood|"
# Together, these simulations of a long history take a quarter of the time of all tests under the address sanitizer.
LONG_HISTORIES = "BackupYear[.](FourHundredDays|IsStored|VerificationNames)|LongHistoryTakes|FilesAreRestorableAtEveryTime|"


def build_preset(name):
    return f"cmake --preset {name} >/dev/null", f'cmake --build build/{name} -j"$(nproc)"'


# What plain `tests/run` runs. It installs less than the verdict, and has no budget.
GATE = Part("gate", ("deploy/setup --tests",), RELEASE, ("gate",))

VERDICT_MINUTES = 75
# In the order in which they run. The budgets are for two cores. They add up to more than the whole, because machines differ in what they
# do slowly.
VERDICT = (
    Part("build", (BUILD,), minutes=20, downloads=(*FOR_VERDICT, FETCH_SQLITE)),
    Part("gate", (), RELEASE, ("gate",), minutes=12),
    Part("slow", (), RELEASE, ("slow",), minutes=19),
    Part("faults", (), RELEASE, ("faults",), minutes=10, finally_run=("python3 -B tests/runner/seeds.py",), included=(
        r"sim\.seeded_(quorum|async|forward_quorum|files_forward_quorum)", r"powerloss\.seeded", r"differential\.seeded_forward\.native",
        r"torture\.two_nodes\.seeded", r"system\.seeded\.all")),
    Part("package", (), RELEASE, ("deploy", "compat"), minutes=14, downloads=(PREPARE_IMAGES,), included=(
        r"deploy\.build_(package|images)", r"deploy\.setups\.(OneServer|OneServerWithoutDisk|Failover|EveryNode)",
        r"deploy\.volumes\.OneMachine", r"deploy\.adversities\.Reboot\.short", r"compat\.on_primary\.Gitea")),
    Part("asan", build_preset("asan"), "build/asan", ("gate",), excluded=UNSANITIZED + LONG_HISTORIES + "^plain[.]", minutes=22,
         builds_early=True),
)

NIGHTLY = (
    Part("slower", (BUILD_AT_NIGHT,), RELEASE, ("slower",)),
    Part("all-faults", (BUILD_AT_NIGHT,), RELEASE, ("faults",)),
    Part("compat", (BUILD_AT_NIGHT,), RELEASE, ("compat",)),
    Part("lint", (*FOR_NIGHT, "tests/lint/tidy --all")),
    Part("site", ("deploy/site/build",)),
    # The plain I/O path has little code and no threads of its own. The thread sanitizer also skips long single-threaded tests.
    Part("all-asan", (*FOR_NIGHT, *build_preset("all-asan")), "build/all-asan", excluded=UNSANITIZED + "plain[.]All/"),
    Part("tsan", (*FOR_NIGHT, *build_preset("tsan")), "build/tsan", excluded=UNSANITIZED + (
        "plain[.]|PastTheLockPage|HotRestartStateTest[.].*(IsAtomic|FreeTheNode)|AtEveryPrefix|BackupYear[.](FourHundredDays|IsStored)")),
    Part("fuzz", (*FOR_NIGHT, "tests/fuzz/run")),
    Part("debian13", (*FOR_VERDICT, "$ROOT tests/deploy/minimal_debian 13 deploy/demo")),
    Part("models", (*FOR_VERDICT, "cmake --preset release -DSLUICE_BUILD_TESTS=ON >/dev/null"), RELEASE, ("models",)),
    Part("arm64", (*FOR_NIGHT, "deploy/setup --release", "cmake --preset arm64 -DSLUICE_BUILD_TESTS=ON >/dev/null",
                   'cmake --build build/arm64 -j"$(nproc)"', PREPARE_IMAGES, f"$ROOT deploy/arm64/emulate tests/deploy/prepare --arm64 {PROGRAMS}"),
         "build/arm64", ("gate",), launcher=("deploy/arm64/emulate",), excluded="|".join((
             # qemu-user 7.2 lacks seccomp, ptrace, execveat and the ioctls of FUSE.
             "Confined.FollowsNoLinksWithoutOpenat2", "HotRestartStateTest.*(IsAtomic|FreeTheNode)",
             "Subprocess.ForkExecPreparesTheChildAndRunsAnOpenFile", "BackingId.ReportsErrnoOnFailure",
             # It turns vfork into fork, so posix_spawn cannot report a missing program.
             "Subprocess.MissingProgramIsNotFound", "AppRunnerTest.(MissingProgram|NotExecutable)",
             # These process too much data for the emulator.
             "PastTheLockPage", "DatabaseTest.LockPageIsNeverPartOfAChangeSet", "AtEveryPrefix", "Stream.WritersContinueDuringSnapshot",
             "SpilledTransactionKilledMidway.*_32768_"))),
    Part("deploy", (BUILD_AT_NIGHT, PREPARE_IMAGES, "$ROOT tests/deploy/prepare_systems 11 12 13"), RELEASE, ("deploy",)),
    Part("kernel", (BUILD_AT_NIGHT, PREPARE_IMAGES, "$ROOT tests/deploy/prepare_systems kernel"), RELEASE, ("kernel",)),
)
