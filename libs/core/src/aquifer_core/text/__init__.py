"""Text at the edges of a process: decoding what people saved, and showing what others sent."""
