"""What users and operators do to one topic, and the events that hit the whole cluster."""
