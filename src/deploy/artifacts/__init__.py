"""The parts of the command src/deploy/release."""
