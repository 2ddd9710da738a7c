"""Columns that many tables share."""

from aquifer_core.text.amounts import as_bytes

from aquifer_admin.terminal.render import Column

TOPIC = Column(key="topic", header="TOPIC")
TOPIC_ID = Column(key="topic_id", header="TOPIC ID")
PARTITION = Column(key="partition", header="PARTITION", justify="right")
SEGMENT_ID = Column(key="segment_id", header="SEGMENT ID")
START = Column(key="start_offset", header="START", justify="right")
END = Column(key="end_offset", header="END", justify="right")
SIZE = Column(key="size_bytes", header="SIZE", show=as_bytes, justify="right")
ERROR = Column(key="error", header="ERROR", wraps=True, bad=bool)
FAILURE = (
    Column(key="error_reason", header="ERROR", bad=bool),
    Column(key="error", header="TEXT", wraps=True),
)
