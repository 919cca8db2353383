"""The built-in network: architecture, optimizer, dataset, model files and ONNX inference."""
