"""Records what a release stores and names (`record`), and opens those recordings with other binaries."""
