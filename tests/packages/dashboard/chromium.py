"""What the tests in a browser share."""

import os
import shutil
import tempfile

from installed import PATIENCE_S
from selenium import webdriver

FLAGS = """--headless --disable-gpu --disable-quic --no-first-run --disable-background-networking
    --disable-component-update --disable-sync --window-size=1280,800""".split()


def start_chromium(test_class):
    """Return a headless browser that lasts as long as the class."""
    options = webdriver.ChromeOptions()
    options.binary_location = shutil.which("chromium")
    profile = test_class.enterClassContext(tempfile.TemporaryDirectory(ignore_cleanup_errors=True))
    for flag in (*FLAGS, f"--user-data-dir={profile}", *(["--no-sandbox"] if os.geteuid() == 0 else [])):
        options.add_argument(flag)
    browser = webdriver.Chrome(options, webdriver.ChromeService(shutil.which("chromedriver")))
    test_class.addClassCleanup(browser.quit)
    browser.implicitly_wait(PATIENCE_S)
    return browser
