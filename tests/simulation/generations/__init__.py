"""Thousands of unattended generations, judged by the true strengths and speeds that the simulation knows."""
