"""conda.py FOLDER SPEC...: packages of conda-forge, and what they need, into a new FOLDER. For a
Python that has py-rattler. $CONDA_SUBDIR names another platform, such as win-64. The downloads go
to $CONDA_PKGS_DIRS, or else to FOLDER.cache.
"""
import asyncio
import os
import sys

from rattler import (BuildString, Gateway, GenericVirtualPackage, PackageName, Platform, Version,
                     VirtualPackage, install, solve)


async def main(folder, *specs):
    cache = os.environ.get("CONDA_PKGS_DIRS") or folder + ".cache"
    platform = Platform(os.environ.get("CONDA_SUBDIR") or str(Platform.current()))
    virtual = VirtualPackage.detect()
    if platform.is_windows:
        virtual = [GenericVirtualPackage(PackageName("__win"), Version("10"), BuildString("0"))]
    records = await solve(["conda-forge"], specs, gateway=Gateway(cache),
                          platforms=[platform, "noarch"], virtual_packages=virtual)
    await install(records, folder, cache_dir=cache, platform=platform, show_progress=False)


try:
    asyncio.run(main(*sys.argv[1:]))
except Exception as error:
    print("conda-forge: %s" % error, flush=True)
    os._exit(1)
os._exit(0)  # py-rattler's threads crash a Python that ends before them
