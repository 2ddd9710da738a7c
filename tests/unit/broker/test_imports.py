"""What a broker loads at start-up."""

import subprocess
import sys


def test_hypothesis_is_not_loaded_but_stays_importable(tmp_path):
    code = "import sys, aquifer_broker.app; print('hypothesis' in sys.modules); import hypothesis"
    output = subprocess.check_output([sys.executable, "-c", code], cwd=tmp_path, timeout=120)
    assert output == b"False\n"
    assert not list(tmp_path.iterdir())
