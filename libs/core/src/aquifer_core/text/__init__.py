"""Text at the edges of a process: parsing what people typed, and showing what others sent."""
