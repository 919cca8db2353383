"""Training metrics: parsing, recording and TensorBoard event files."""
