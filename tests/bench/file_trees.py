"""Writes ordinary files for the benchmarks. Their content does not compress, and comes from `random_bytes(size)`."""

import os

MIB = 1 << 20
SMALL_FILE = 4096
FILES_PER_DIRECTORY = 100


def write_large(directory, mebibytes, random_bytes=os.urandom):
    os.mkdir(directory)
    with open(os.path.join(directory, "large"), "wb") as file:
        for _ in range(mebibytes):
            file.write(random_bytes(MIB))


def write_tree(directory, count, size, random_bytes=os.urandom):
    for number in range(count):
        parent = os.path.join(directory, str(number // FILES_PER_DIRECTORY))
        if number % FILES_PER_DIRECTORY == 0:
            os.makedirs(parent)
        with open(os.path.join(parent, f"file{number}"), "wb") as file:
            file.write(random_bytes(size))
