"""Certificates, TLS and secrets.

certs         creates the certificate authority (CA) and issues node certificates
tls           builds TLS contexts, reloads changed files, and warns before a certificate expires
trust         a minimal TLS client context, for CLI commands that must start quickly
secret_text   cleans, generates and hashes tokens and secrets
"""
